<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Quorate</short>
  <description>The client port of Quorate. Open it to applications.</description>
  <port protocol="tcp" port="6432"/>
</service>
