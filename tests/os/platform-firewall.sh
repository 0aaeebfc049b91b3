# shellcheck shell=bash
# Tries a machine's rules for its metadata service with real packets; sourced by platforms.sh. The lab's namespace stands
# for the cloud. Its own addresses take the place of the real ones, to which nothing is ever sent.
# shellcheck disable=SC2154 # variables of os.sh

# Starts a process in the background that `cut_power NAME` ends: name, command.
start_process() {
  "${@:2}" &
  echo $! >"$work/$1.pid"
  disown
}

# Runs a command in the namespace `node` or `pod`.
inside() { nsenter --net --target "$(<"$work/$1.pid")" "${@:2}"; }

has_own_namespace() { [[ $(readlink "/proc/$(<"$work/$1.pid")/ns/net") != $(readlink /proc/self/ns/net) ]]; }

# A pod behind a node, which is on the lab's bridge.
start_namespaces() {
  local name
  for name in node pod; do
    start_process $name unshare --net sleep infinity
    promptly 10 has_own_namespace $name
  done
  ip link add node type veth peer name uplink netns "$(<node.pid)"
  ip link set node master lab up
  inside node ip link add pod type veth peer name uplink netns "$(<pod.pid)"
  inside node ip -batch - <<<$'address add 10.99.0.50/24 dev uplink\naddress add 10.98.0.1/24 dev pod
    link set uplink up\nlink set pod up\nlink set lo up'
  inside pod ip -batch - <<<$'address add 10.98.0.2/24 dev uplink\nlink set uplink up\nroute add default via 10.98.0.1'
  inside node sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'
  ip route add 10.98.0.0/24 via 10.99.0.50
  ip address add 10.99.0.2/24 dev lab
  ip address add 10.99.0.3/24 dev lab
}

connects() { "${@:2}" socat -u /dev/null "TCP:$1,connect-timeout=10"; }
as_user() { inside node setpriv --reuid 1000 "$@"; }

# Argument: the file with the rules.
try_firewall() {
  local to closed=(10.99.0.1:8080 10.99.0.2:80 10.99.0.3:80)
  start_namespaces
  start_process web socat -u TCP-LISTEN:80,fork,reuseaddr /dev/null
  start_process dns socat -u TCP-LISTEN:53,fork,reuseaddr /dev/null
  start_process udp socat UDP-RECVFROM:53,bind=10.99.0.2,fork PIPE
  start_process probed nsenter --net --target "$(<pod.pid)" socat -u TCP-LISTEN:80,fork /dev/null
  for to in "${closed[@]}"; do eventually 30 connects "$to" inside pod; done
  sed 's/169\.254\.169\.254/10.99.0.2/; s/168\.63\.129\.16/10.99.0.3/' "$1" | inside node nft --file -
  for to in "${closed[@]}"; do
    refuses 'Connection refused' connects "$to" inside pod
    refuses 'Connection refused' connects "$to" as_user
    connects "$to" inside node
  done
  for to in 10.99.0.1:80 10.99.0.2:53 10.99.0.3:53; do
    connects $to inside pod
    connects $to as_user
  done
  eventually 30 prints '^question$' inside pod sh -c 'echo question | socat -t 2 - UDP:10.99.0.2:53'
  # As a load balancer of Azure probes.
  eventually 30 connects 10.98.0.2:80,bind=10.99.0.3 command
}
