# Each server must store a device's text unchanged, and a burst completely. A bad value stops nothing.
flotilla pub -t meters/bad -q 1 -i burst -m '{"kw": "1,admin=1"}'
seq 200 | sed 's/.*/{"kw": &}/' | flotilla pub -t meters/burst -q 1 -i burst -l
flotilla pub -t 'meters/a b,c=d"é\x' -q 1 -m '{"kw": 1e2,
    "note": "x\",y=1 \\"}'

clickhouse() { curl -s localhost:8123 --data-binary "$1"; }
influx() { curl -sG 'localhost:8086/query?db=fleet' --data-urlencode "q=$1"; }
victoria() { curl -s localhost:8428/api/v1/export -d "match[]=$1"; }
awaits() { until "$1" "$2" | grep -F "$3"; do sleep 0.5; done; }

awaits clickhouse 'SELECT meter, kw FROM power FORMAT TabSeparatedRaw' 'a b,c=d"é\x'
awaits influx 'SELECT meter, kw, note FROM power' '"a b,c=d\"é\\x",100,"x\",y=1 \\"'
awaits victoria power_kw '"meter":"a b,c=d\"é\\x"},"values":[100]'
awaits clickhouse "SELECT sum(kw) FROM power WHERE meter = 'burst'" 20100
awaits influx "SELECT sum(kw) FROM power WHERE meter = 'burst'" ',20100]'
until [ "$(victoria 'power_kw{meter="burst"}' | grep -o '"values":[^]]*' | grep -oE '[0-9]+' | sort -u | wc -l)" = 200 ]; do
    sleep 0.5
done
for name in clickhouse influx victoria; do
    until flotilla ctl integrations dead-letters list "$name" | grep meters/bad; do sleep 0.5; done
done

# InfluxDB gets all fields of a payload.
flotilla pub -t meters/plug -q 1 -m '{"kw": 1, "relay": "ON", "energy": {"today": 2.5}, "meter": 3, "time": 4}'
awaits influx 'SELECT meter, relay, energy_today FROM power' '"plug",true,2.5]'

# ClickHouse refuses a field that has no column.
awaits clickhouse 'SELECT meter FROM power' plug
clickhouse 'ALTER TABLE power DROP COLUMN kw'
{ flotilla ctl integrations try clickhouse -t meters/7 -m '{"kw": 1}' 2>&1 || true; } | grep 'Unknown field'
