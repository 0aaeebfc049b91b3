#!/usr/bin/env bash
# `deploy/demo.sh --kubernetes`, which starts this as root in new network and mount namespaces.
#
#   demo.sh BIN [--check]
set -euo pipefail
cd "$(dirname "$0")/../.."
bin=$1 check=${2:-} home=$(mktemp -d) machines=()
export HOME=$home MUSTER_CONFIG=$home/config KUBECONFIG=$home/kubeconfig
export PATH=$bin:$PWD/target/kubernetes:$PATH:/usr/sbin

cleanup() {
  status=$?
  ((status == 0)) || tail -n 20 "$home"/*.log >&2 || true
  kill -KILL "${machines[@]}" 2>/dev/null || true
  # Their processes end a moment later.
  sleep 2
  deploy/kubernetes/machine.sh --clean
  rm -rf "$home"
  exit "$status"
}
trap cleanup EXIT

show() {
  printf '\n\033[1m%s\033[0m\n' "$*"
  "$@"
}

mount --mkdir -t tmpfs tmpfs /run/netns
ip link set lo up
ip link add lan up type bridge
ip address add 10.77.0.1/24 dev lan
musterctl init demo --out "$home/demo" --kubernetes /run/kubernetes --static 10.77.0.11 --static 10.77.0.12 \
  --static 10.77.0.13 --no-mdns -o json >/dev/null

echo 'starting four machines, each with the same node.yaml'
for node in cp-1 cp-2 cp-3 worker-1; do
  ip netns add $node
  ip link add $node up master lan type veth peer name eth0 netns $node
  printf '%s\n' 'link set lo up' 'link set eth0 up' "address add 10.77.0.$((11 + ${#machines[@]}))/24 dev eth0" \
    'route add default dev eth0' | ip -netns $node -batch -
  ip netns exec $node deploy/kubernetes/machine.sh "$home/$node" target/kubernetes \
    muster-init -- "$bin/musterd" --config "$home/demo/node.yaml" --name $node >"$home/$node.log" 2>&1 &
  machines+=($!)
  disown
done

show musterctl health --wait --timeout 10m
show musterctl kubeconfig
# The cluster is healthy before its worker has joined, too.
show kubectl wait --for=create --timeout=5m node/worker-1
show kubectl wait --for=condition=Ready --timeout=5m node/{cp-1,cp-2,cp-3,worker-1}
show kubectl get nodes
show kubectl apply -f deploy/kubernetes/web.yaml
show kubectl rollout status --timeout=5m deployment/web
show kubectl exec deployment/web -- timeout 120 sh -c 'until timeout 5 wget -qO- http://web/hostname; do sleep 1; done'

if [[ $check ]]; then
  echo 'demo.sh: all checks passed'
  exit
fi
cat <<TEXT

This shell is in the network of the cluster; 'exit' removes the cluster. Try
  kubectl get pods -o wide
  musterctl services -n all
  musterctl restart --watch     every node, one after the other; the pods keep running
  kill -9 ${machines[2]}        a power cut of cp-3
TEXT
PS1='demo# ' bash --norc || true
