# shellcheck shell=bash
# shellcheck disable=SC2154 # variables of os.sh
# The part `no-kvm` of tests/os.sh.

probe=$repository/ctl/src/local/qemu/probe.sh

# Destroys the cluster, but leaves its console for the report. Argument: the exit code of the part.
end_cluster() {
  local status=$1
  [[ ! -d cluster ]] || { cp cluster/*/console.log . || status=1; musterctl cluster destroy lab || status=1; }
  end_part "$status" "$part"
  exit "$status"
}

say 'the probe accepts a guest that runs, and rejects one that stands still and a QEMU that fails'
"$probe" -accel tcg
if "$probe" -accel tcg -S; then fail 'a stopped guest has passed'; fi
if "$probe" -accel absent; then fail 'a failure of QEMU has passed'; fi

say '/dev/kvm opens but does not work, and cluster create falls back to emulation'
# The mount is private to this part.
[[ ! -e /dev/kvm ]] || mount --bind /dev/null /dev/kvm
trap 'end_cluster $?' EXIT
musterctl cluster create --provider qemu --image "$(built smoke raw)" --name lab --dir "$work/cluster" \
  --control-planes 1 --workers 0 --no-kubernetes
healthy
prints '^model name.*QEMU Virtual CPU' ctl read /proc/cpuinfo -n cp-1
