# Starts a mock cluster of one broker, for the manual's page. It takes any free port, so this network
# has only port 20000 for a moment.
# kcat's own first connection fails in that moment. Without -E, that error would end the mock.
ports=/proc/sys/net/ipv4/ip_local_port_range
usual=$(cat $ports)
echo 20000 20000 > $ports
kcat -C -E -b unused -t idle -X test.mock.num.brokers=1 > /dev/null 2>&1 &
until ss --listening --tcp --numeric | grep -q :20000; do sleep 0.1; done
echo "$usual" > $ports
