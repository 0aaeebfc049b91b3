# shellcheck shell=bash
# shellcheck disable=SC2154 # demo.sh sets bin, home and cluster
# The steps of `deploy/demo.sh --kubernetes --self-managing`; sourced by demo.sh in this directory.

say() { printf '\n\033[1m# %s\033[0m\n' "$*"; }

fail() { echo "demo.sh: $*" >&2 && kubectl get musterconfig cluster -o yaml >&2; exit 1; }

# Repeats a command for up to five minutes.
await() {
  local deadline=$((SECONDS + 300))
  until "$@" >/dev/null 2>&1; do
    ((SECONDS < deadline)) || fail "timed out: $*"
    sleep 0.5
  done
}

# Prints the names of the members that a filter of jq selects.
members() { musterctl members -o json | jq -r ".members[] | select($1) | .name"; }

is() { [[ $("${@:2}") == "$1" ]]; }

# Applies the object, as Flux or Argo CD would: kubelet's settings, and a release.
apply() {
  show kubectl apply -f - <<YAML
apiVersion: muster.internal/v1alpha1
kind: MusterConfig
metadata: {name: cluster}
spec:
  settings:
    machine:
      kubelet: {extraConfig: $1}
      files: [{path: /etc/demo-password, content: {secretKeyRef: {name: demo, key: password}}, permissions: "0600"}]
  ${2:+release: {image: \"$2\", plainHTTP: true\}}
  rollout: {settle: 2s, canaryTime: 3s, deadline: ${deadline:-3m}}
YAML
}

# Succeeds if the status of the current generation has this reason, and this text in its message.
has_status() {
  kubectl get musterconfig cluster -o json | jq -e --arg reason "$1" --arg text "${2:-}" \
    '.metadata.generation == .status.observedGeneration and
     (.status.conditions[0] | .reason == $reason and (.message | contains($text)))'
}

ends_as() { await has_status "$@" && show kubectl get musterconfig; }

pod_limits() { kubectl get nodes -o json | jq -r '[.items[].status.capacity.pods] | unique | join(" ")'; }

installed=$(musterd -V | cut -d ' ' -f 2)
foreign=$(later_version "$installed" 1) good=$(later_version "$installed" 2)

# Builds a release of this musterd, signs it with this key, and pushes it. Prints its reference.
publish() {
  mkdir "$home/$1" && cp "$bin/musterd" "$home/$1"
  musterctl release build "$home/$1" "$home/$1.release" --release-version "$1" --upgrade-from "$installed" \
    --feature-level "$(musterd --version | sed -n 's/^feature level //p')" >&2
  musterctl release sign "$home/$1.release" --key "$2" >&2
  echo "$address:5000/muster:$1@$(musterctl release push "$home/$1.release" --to "$address:5000/muster:$1" --plain-http -o json | jq -r .digest)"
  rm -r "${home:?}/$1" "$home/$1.release"
}

start_registry() {
  ip link set lo up
  docker-registry serve "$home/registry.yaml" &>"$home/registry.log" &
  registry=$!
  await bash -c "true >/dev/tcp/$address/5000"
}

show musterctl cluster create --identical --kubernetes target/kubernetes --dir "$cluster"
show musterctl kubeconfig
show kubectl wait --for=condition=Ready --timeout=5m node/node-{1..4}
standby=$(members '.role == "worker"')
key=$(musterctl release keygen "$home/key")
show musterctl config patch -p "{cluster: {gitOps: {enabled: true}, healing: {gracePeriod: 30s}, releases: {keys: [$key]}}}"
show musterctl node standby "$standby"
show musterctl members
say 'from here on, no musterctl command changes the cluster'
await kubectl get musterconfigs
await kubectl get namespace muster-system
kubectl create secret generic demo -n muster-system --from-file=password=<(printf open-sesame)
show kubectl run stays --image=muster.internal/busybox:1 --overrides="{\"spec\": {\"nodeName\": \"$standby\"}}" -- sleep 1d
kubectl wait --for=condition=Ready --timeout=5m pod/stays

say 'an invalid object changes nothing, and its status names the field'
apply '[]'
ends_as Invalid spec.settings.machine.kubelet.extraConfig

say 'a setting of kubelet reaches a canary, and then every node'
apply '{maxPods: 150}'
show kubectl wait --for=condition=Ready --timeout=5m musterconfig/cluster
await is 150 pod_limits
pid_of() { musterctl cluster show -o json | jq -r --arg name "$1" '.nodes[] | select(.name == $name) | .process.pid // .pid'; }
[[ $(<"/proc/$(pid_of "$standby")/root/etc/demo-password") == open-sesame ]] || fail 'the Secret has not reached the machine'
settings=$(musterctl config get)
[[ $settings == */etc/demo-password* ]] || fail 'the configuration lacks the file'
[[ $settings != *open-sesame* ]] || fail 'the Secret is readable'

say 'a setting with which kubelet cannot start stops at the canary, and is taken back'
deadline=40s apply '{maxPods: 160, systemReserved: {memory: 1000Ti}}'
ends_as Failed 'taken back'
show kubectl wait --for=condition=Ready --timeout=5m nodes --all
await is 150 pod_limits

say 'a release of another key is refused'
address=$(ip -json route get "$(musterctl cluster show -o json | jq -r '.nodes[0].address')" | jq -r '.[0].prefsrc')
echo "{version: 0.1, storage: {filesystem: {rootdirectory: $home/registry}}, http: {addr: '$address:5000'}}" >"$home/registry.yaml"
start_registry
musterctl release keygen "$home/other-key" >/dev/null
apply '{maxPods: 150}' "$(publish "$foreign" "$home/other-key")"
ends_as Failed cluster.releases.keys

say 'the leader waits for a registry that is down, and then installs the release'
release=$(publish "$good" "$home/key")
kill "$registry"
wait "$registry" || true
apply '{maxPods: 150}' "$release"
ends_as Progressing 'cannot reach the registry'
start_registry
show kubectl wait --for=condition=Ready --timeout=10m musterconfig/cluster
is "$good" jq -r '[.members[].release] | unique | join(" ")' <(musterctl members -o json) || fail 'a node lacks the release'

dead=$(members '.raft.role == "leader"')
# Prints those directories of the control plane's keys and data in which that machine has files.
private_directories() {
  local root directory files
  root=/proc/$(pid_of "$dead")/root
  [[ -d $root/run/muster ]] || return
  for directory in "$root"/{run/muster/kube-apiserver,var/lib/muster/{raft,etcd}}; do
    [[ -e $directory ]] || continue
    files=$(find "$directory/" -type f -print -quit) || return
    [[ -z $files ]] || printf '%s ' "${directory##*/}"
  done
}
is 'kube-apiserver raft etcd ' private_directories || fail "the keys of $dead are not where they are expected"
say "a power cut of $dead: after the grace period, $standby takes its place"
kill -9 "$(pid_of "$dead")"
await is "$standby" members ".name == \"$standby\" and .raft.voter and .etcd == \"voter\""
show musterctl members
await kubectl get node "$dead"
await is "node/$standby" kubectl get nodes -l "node-role.kubernetes.io/control-plane,kubernetes.io/hostname=$standby" -o name

say "$dead gets its power back, and is a worker"
musterctl cluster start
show musterctl health --wait --timeout 5m
is "$dead" members '.role == "worker"' || fail "$dead is no worker"
left=$(private_directories) || fail "cannot read the files of $dead"
[[ -z $left ]] || fail "$dead still has keys in: $left"
is 'Running 0' kubectl get pod stays -o 'jsonpath={.status.phase} {.status.containerStatuses[0].restartCount}' ||
  fail 'a pod has restarted'
show musterctl events --tail 20
echo 'demo.sh: all checks passed'
