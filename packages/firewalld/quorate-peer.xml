<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Quorate peers</short>
  <description>The peer port of Quorate. Open it to the other nodes of the cluster.</description>
  <port protocol="tcp" port="6632"/>
  <port protocol="udp" port="6632"/>
</service>
