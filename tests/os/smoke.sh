# shellcheck shell=bash
# shellcheck disable=SC2154 # variables of vm.sh
# The part `smoke` of tests/os.sh.

start_network
say 'one machine boots, and forms a healthy cluster'
musterctl init lab --control-planes 1 --endpoint 10.99.0.11
musterctl os image --config lab/node.yaml --from "$(built smoke raw)" -o 1.disk
truncate -s 8G 1.disk
power_on 1 "${steady_clock[@]}"
shows 1 'state +ready'
healthy
ctl members -o json | jq -e '[.members[].name] == ["cp-1"]'
runs cp-1 1

say 'its etcd takes a write'
ctl etcd client-config --out etcd >/dev/null
# shellcheck source=/dev/null
. etcd/etcdctl.env
eventually 120 etcdctl put written smoke
eventually 120 prints '^smoke$' etcdctl get written --print-value-only

say 'it obeys the power button'
power_off 1
