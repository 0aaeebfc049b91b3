# shellcheck shell=bash
# shellcheck disable=SC2154 # variables of os.sh
# The part `fencing` of tests/os.sh. Machine 1 is the worker `vm` of a local cluster, whose two nodes are its witnesses.
# It gets no `steady_clock`, because a fence relies on the speed of the machine's clock.

export PATH=$repository/target/kubernetes:$PATH HOME=$work memory=2048

end_cluster() {
  (($1 == 0)) || { musterctl health; musterctl events --tail 20; kubectl get pods -o wide; } || true
  [[ ! -e cluster ]] || musterctl cluster destroy
}
trap 'status=$?; end_cluster $status || status=1; end_part $status fencing; exit $status' EXIT

# Starts the machine, and writes the events of its QEMU into qemu.log.
start_vm() {
  power_on 1 -qmp "unix:$work/1.qmp,server,nowait"
  echo '{"execute": "qmp_capabilities"}' >qmp-start
  socat 'OPEN:qmp-start,ignoreeof!!CREATE:qemu.log' UNIX-CONNECT:1.qmp &
  eventually 60 grep -q return qemu.log
}

# Prints the time of each event of QEMU with this name, in milliseconds.
times_of() { jq --arg name "$1" 'select(.event == $name).timestamp | .seconds * 1000 + (.microseconds / 1000 | floor)' qemu.log; }

milliseconds() { date -d "$1" +%s%3N; }

expect_resets() { (($(times_of RESET | wc -l) == $1)) || fail "expected $1 resets since the start of QEMU: $(<qemu.log)"; }

watchdog_has() { prints "^$2\$" ctl read "/sys/devices/virtual/watchdog/watchdog0/$1" -n vm; }

# systemd runs the watchdog with 60 s, and the guard with 3 s.
watchdog_runs() { watchdog_has timeout "$1" && watchdog_has state active; }

is_armed() {
  watchdog_runs 3 &&
    ctl health -o json | jq -e '[.checks[] | select(.id | IN("fencing", "fences")).result] == ["ok", "ok"]'
}

# While kubelet starts, an emulated musterd without optimisation can stall for longer than the guard waits. So the
# setting is off during the machine's boots.
set_fencing() {
  ctl config patch -p "{machine: {fencing: $1}}"
  if $1; then eventually 300 is_armed; fi
}

takes_pods() { kubectl get node vm -o json | jq -e '.spec.taints == null and any(.status.conditions[]; .type == "Ready" and .status == "True")'; }

node_of_pod() { kubectl get pod database-0 -o 'jsonpath={.spec.nodeName}'; }

# Succeeds if the StatefulSet's pod has started on a node that matches this pattern.
runs_on() { prints "^started on ($1)\$" kubectl logs database-0; }

# Cuts the machine's link without a loss of its carrier. Its first reset must precede the fence and the pod's successor.
cut_off() {
  local cut reset fenced started
  eventually 300 is_armed
  expect_resets 0
  cut=$(milliseconds now)
  ip link set tap1 nomaster
  eventually 120 prints '^(cp|worker)-1$' node_of_pod
  eventually 120 runs_on 'cp-1|worker-1'
  reset=$(times_of RESET | sed -n 1p)
  [[ $reset ]] || fail 'the pod has started elsewhere, and the machine was not reset'
  fenced=$(milliseconds "$(ctl events -o json | jq -er '[.events[] | select(.event == "fence-node")][-1].time')")
  started=$(milliseconds "$(kubectl logs --timestamps database-0 | cut -d ' ' -f 1)")
  echo "after the cut: reset at $((reset - cut)) ms, fence at $((fenced - cut)) ms, successor at $((started - cut)) ms"
  ((cut < reset && reset < fenced && fenced < started)) || fail 'expected the reset, the fence and the successor in this order'
}

say 'a virtual machine without a hardware watchdog joins a local cluster'
ip link set lo up
musterctl cluster create --kubernetes "$repository/target/kubernetes" --dir cluster --control-planes 1 --workers 1
musterctl kubeconfig
ctl image import "$repository/target/kubernetes/images/busybox.tar"
read -r link own < <(ip -json -4 address show scope global | jq -r '.[] | select(.addr_info[0].local) | "\(.ifname) \(.addr_info[0].local)"')
ip link add lab up type bridge
ip address flush dev "$link"
ip link set "$link" master lab
ip address add "$own/24" dev lab
# Neither the gateway nor the time server serves it.
cat >vm-settings.yaml <<YAML
  time: {servers: [$own]}
  network:
    hostname: vm
    interfaces: [{deviceSelector: {driver: virtio_net}, addresses: [${own%.*}.200/24], routes: [{gateway: $own}]}]
YAML
sed -e 's|/run/kubernetes|bundled|' -e '/^machine:/r vm-settings.yaml' cluster/node.yaml >vm.yaml
ctl os image --config vm.yaml --worker --from "$(built rebuild raw)" -o 1.disk
truncate -s 16G 1.disk
watchdog='' start_vm
eventually 900 takes_pods

say "a StatefulSet's pod runs on it"
kubectl apply -f - <<'YAML'
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: database}
spec:
  selector: {matchLabels: {app: database}}
  template:
    metadata: {labels: {app: database}}
    spec:
      terminationGracePeriodSeconds: 1
      affinity:
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - {weight: 100, preference: {matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [vm]}]}}
      containers:
        - name: database
          image: muster.internal/busybox:1
          command: [sh, -c, 'echo "started on $NODE"; exec sleep 86400']
          env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
YAML
eventually 600 runs_on vm

say 'the guard loads softdog, leaves it to systemd, and takes it again'
set_fencing true
eventually 60 watchdog_has identity 'Software Watchdog'
set_fencing false
eventually 300 watchdog_runs 60
set_fencing true

say 'a restart of its musterd resets nothing'
ctl restart --keep-units -n vm --settle 1s --watch
expect_resets 0
eventually 60 runs_on vm

say 'its link is cut and its guard is killed; softdog resets it before the pod starts elsewhere'
# A living guard would reset the machine itself, and hide a softdog that does not. systemd must not feed that either.
kubectl label namespace default pod-security.kubernetes.io/enforce=privileged
# shellcheck disable=SC2016 # the pod's shell expands it
kubectl run killer --image=muster.internal/busybox:1 --restart=Never --privileged --env "PEER=$own" \
  --overrides='{"spec": {"nodeName": "vm", "hostPID": true, "hostNetwork": true}}' -- sh -ec '
    guard=$(grep -slx muster-guard /proc/[0-9]*/comm | cut -d / -f 3)
    echo "the guard is $guard"
    while ping -qc 1 -W 2 "$PEER" >/dev/null; do sleep 1; done
    kill -KILL "$guard"'
eventually 600 prints '^the guard is [0-9]+$' kubectl logs killer
cut_off
prints 'watchdog did not stop' console 1
prints 'softdog: Initiating system reboot' console 1

say 'with its link, it returns by itself'
ip link set tap1 master lab
eventually 900 prints lift-fence ctl events
set_fencing false
eventually 900 takes_pods
runs_on 'cp-1|worker-1'

say 'a planned shutdown resets nothing'
set_fencing true
power_off 1
eventually 60 prints . times_of SHUTDOWN
expect_resets 1
set_fencing false

say 'with a hardware watchdog, the guard takes that from systemd'
forget_console 1
start_vm
shows 1 'state +ready'
eventually 300 takes_pods
kubectl delete pod database-0
eventually 600 runs_on vm
eventually 60 watchdog_runs 60
set_fencing true
eventually 60 watchdog_has identity 'i6300ESB timer'

say 'its link is cut; that watchdog resets it before the pod starts elsewhere'
cut_off
[[ $(times_of WATCHDOG) ]] || fail 'the reset was not that of the watchdog'
