#!/bin/sh
# greenboot check: passes once one musterd process has kept a UDP port open for a while. musterd opens its port
# after it has accepted the configuration, the machine and the state directory. It needs no other node for that.
# Install it in /etc/greenboot/check/required.d; see docs/guide/drivers.md.
set -eu
# Seconds. Longer than a cycle of a crash loop.
STABLE=30
# Seconds. Includes the unit's wait for the network and the clock.
DEADLINE=300

# A machine without a configuration is not a node yet.
[ -e "${MUSTER_TEST_ROOT:-}/etc/muster/node.yaml" ] || exit 0

# Prints the id of musterd if its port is open. An active unit proves only that its parent, muster-init, runs.
serving() {
  main=$(systemctl show --property=MainPID --value musterd.service) || return 0
  [ "$main" != 0 ] || return 0
  sockets=$(ss -Hlunp) || return 0
  for id in $main $(pgrep -P "$main"); do
    # muster-init holds the port of DNS while no musterd runs.
    case $sockets in *"\"muster-init\",pid=$id,"*) ;; *"pid=$id,"*) echo "$id" ;; esac
  done
}

last='' since=0
for now in $(seq 0 10 $DEADLINE); do
  current=$(serving)
  if [ -z "$current" ] || [ "$current" != "$last" ]; then last=$current since=$now; fi
  [ $((now - since)) -lt $STABLE ] || exit 0
  sleep 10
done
echo "musterd did not stay up for $STABLE s within $DEADLINE s; see journalctl -b -u musterd" >&2
exit 1
