# Starts ClickHouse, InfluxDB and VictoriaMetrics on their default ports, for the manual's page.
echo "127.0.0.1 $(uname -n)" >> /etc/hosts
cat > clickhouse.xml <<END
<yandex>
  <listen_host>127.0.0.1</listen_host><http_port>8123</http_port><path>$PWD/clickhouse/</path>
  <mark_cache_size>10000000</mark_cache_size><timezone>UTC</timezone>
  <logger><console>1</console><level>warning</level></logger>
  <!-- Recent versions skip unknown fields by default. -->
  <profiles><default><input_format_skip_unknown_fields>1</input_format_skip_unknown_fields></default></profiles>
  <quotas><default/></quotas>
  <users><default>
    <password/><networks><ip>127.0.0.1</ip></networks><profile>default</profile><quota>default</quota>
  </default></users>
</yandex>
END
PATH=$PATH:/usr/sbin clickhouse-server --config-file="$PWD/clickhouse.xml" > clickhouse.log 2>&1 &
INFLUXDB_META_DIR=influx/meta INFLUXDB_DATA_DIR=influx/data INFLUXDB_DATA_WAL_DIR=influx/wal \
    influxd run -config /dev/null > influx.log 2>&1 &
victoria-metrics -storageDataPath=victoria -httpListenAddr=127.0.0.1:8428 > victoria.log 2>&1 &
for address in 8123/ping 8086/ping 8428/health; do
    until curl -sf "localhost:$address"; do sleep 0.2; done
done
