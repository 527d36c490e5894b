<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Quorate administration</short>
  <description>The admin and http ports of Quorate. Open them to operators, monitoring and load balancers.</description>
  <port protocol="tcp" port="6532"/>
  <port protocol="tcp" port="6732"/>
</service>
