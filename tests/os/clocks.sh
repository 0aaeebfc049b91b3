# shellcheck shell=bash
# The part `clocks` of tests/os.sh.

# Starts a machine whose hardware clock shows this time: N, time.
power_on_at() { power_on "$1" -rtc "base=$(date -ud "$2" +%FT%T)"; }

# Succeeds if a time is this many seconds ahead of the host's. The margin is for slow answers, and far below the differences.
is_ahead() { local off=$(($1 - $2 - $(date +%s))) && echo "off by $off s" && ((${off#-} < 120)); }

# Succeeds if the hardware clock of a machine is this many seconds ahead: N, seconds.
has_hardware_clock() {
  local shown
  shown=$(monitor "$1" 'qom-get /machine rtc-time' | sed -n '/{$/,/^}/{s/.*{$/{/;p}' |
    jq -e '[.tm_year + 1900, .tm_mon, .tm_mday, .tm_hour, .tm_min, .tm_sec, 0, 0] | mktime') && is_ahead "$shown" "$2"
}

# Succeeds if a node has this source, and its clock is this many seconds ahead: node, source, seconds.
has_clock() {
  local shown
  shown=$(ctl time -n "$1" -o json | jq -er --arg source "$2" '.clocks[0] | select(.source == $source).time') &&
    is_ahead "$(date -d "$shown" +%s)" "$3"
}

time_source() { ctl health -o json | jq -r '.checks[] | select(.id == "time-source").detail'; }

start_network
say 'three founders whose clocks are hours apart take the median; no time server answers'
musterctl init lab
make_disk 1 lab/node.yaml
for n in 2 3; do cp --sparse=always 1.disk $n.disk; done
power_on_at 1 '+15 hours'
power_on_at 2 '+6 hours'
power_on_at 3 '+1 hour'
for n in 1 2 3; do shows $n 'state +ready'; done
for n in 1 2 3; do eventually 300 has_hardware_clock $n $((6 * 3600)); done

say "an admin gives the cluster the workstation's time"
eventually 300 refuses 'musterctl time set' musterctl health
ctl time set
for n in 1 2 3; do eventually 300 has_hardware_clock $n 0; done
healthy
eventually 300 prints 'machine\.time\.servers' time_source
prints set-time ctl audit

say 'a worker whose clock was never set joins, and takes the time'
ctl token create --role worker --node-config worker.yaml >/dev/null
make_disk 4 worker.yaml
power_on_at 4 2010-01-01
shows 4 'state +ready'
healthy --members 4
eventually 300 has_hardware_clock 4 0

say 'the only node with a time server outvotes the others'
python3 -c '
import socket, struct, time
server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
server.bind(("10.99.0.1", 123))
while True:
    request, client = server.recvfrom(128)
    now = struct.pack("!Q", int((time.time() + 1800 + 2208988800) * 2**32))
    server.sendto(bytes([0x24, 1, 4, 236]) + bytes(8) + b"LOCL" + now + request[40:48] + now + now, client)
' &
echo $! >ntp.pid
echo 'patches: [{match: {name: cp-1}, patch: {machine: {time: {servers: [10.99.0.1]}}}}]' >config.yaml
ctl config apply -f config.yaml --wait --yes
eventually 300 has_clock cp-1 ntp 1800
for name in $(ctl members -o json | jq -r '.members[].name | select(. != "cp-1")'); do
  eventually 300 has_clock "$name" cluster 1800
done
healthy
prints 'comes from cp-1' time_source
refuses 'cp-1 has a time server' ctl time set
has_clock cp-1 ntp 1800
for n in 1 2 3 4; do cut_power $n; done

say "a founder whose clock was never set takes the time of an admin's first contact"
export MUSTER_CONFIG=$PWD/other-contexts
musterctl init solo --control-planes 1
make_disk 5 solo/node.yaml
power_on_at 5 2010-01-01
shows 5 'the right time'
healthy
eventually 300 has_hardware_clock 5 0
