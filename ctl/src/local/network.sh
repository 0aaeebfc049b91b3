# Network of a local cluster in namespaces or in QEMU; musterctl runs this with `bash -c`. BRIDGE is the id of the process
# that holds the bridge's network namespace. No namespace has a name or a mount, so each ends with its processes.
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin
in_bridge() { nsenter --net --target "$bridge" ip "$@"; }

case $1 in
  # routes: prints the routes of the caller.
  routes) ip -json -4 route show table all ;;
  # connect BRIDGE LINK ADDRESS: creates the bridge, and a link to it with the caller's address.
  connect)
    bridge=$2
    # That process has only just started.
    while [[ /proc/$bridge/ns/net -ef /proc/self/ns/net ]]; do sleep 0.01; done
    in_bridge link add lan up type bridge
    ip link add "$3" up type veth peer name caller netns "$bridge"
    in_bridge link set caller up master lan
    ip address add "$4/24" dev "$3"
    ;;
  # disconnect BRIDGE: deletes that link. The kernel would do so only some time after the namespace's end.
  disconnect)
    bridge=$2
    ! in_bridge link show caller &>/dev/null || in_bridge link delete caller
    ;;
  # node BRIDGE ADDRESS COMMAND...: runs a node, in new network and mount namespaces.
  node)
    bridge=$2 number=${3##*.}
    # The namespace of its last run may still exist.
    in_bridge link delete "node$number" 2>/dev/null || true
    # With the same hardware address as before, which its neighbours remember.
    ip link add eth0 up address "$(printf 02:00:00:00:00:%02x "$number")" type veth peer name "node$number" \
      netns "$bridge"
    in_bridge link set "node$number" up master lan
    ip link set lo up
    ip address add "$3/24" dev eth0
    # The addresses of Services need a route before kube-proxy's rules apply.
    ip route add default dev eth0
    # A sysfs shows the links of the namespace that has mounted it.
    umount --lazy /sys
    mount -t sysfs sysfs /sys
    exec "${@:4}"
    ;;
  # unplug BRIDGE ADDRESS: takes that node off the bridge, until its next start.
  unplug)
    bridge=$2 link=node${3##*.}
    ! in_bridge link show "$link" &>/dev/null || in_bridge link set "$link" down
    ;;
  # vm BRIDGE TAP DIRECTORY COMMAND...: runs QEMU in the bridge's namespace, where it has a tap device.
  vm)
    bridge=$2
    in_bridge link show "$3" &>/dev/null || in_bridge tuntap add "$3" mode tap
    in_bridge link set "$3" up master lan
    cd "$4"
    if [[ -d tpm ]]; then
      rm -f tpm/swtpm.sock
      # It ends with this process, which becomes QEMU.
      setpriv --pdeathsig TERM swtpm socket --tpm2 --tpmstate dir=tpm --ctrl type=unixio,path=tpm/swtpm.sock &
      until [[ -S tpm/swtpm.sock ]]; do kill -0 $! && sleep 0.02 || exit; done
    fi
    exec nsenter --net --target "$bridge" "${@:5}"
    ;;
  # check PROGRAMS ADDRESS COMMAND...: runs a command with a node's programs and address, likewise in new namespaces.
  check)
    mount -t tmpfs tmpfs /run
    mount --mkdir --bind "$2" /run/kubernetes
    ip link set lo up
    ip link add eth0 up type veth
    ip address add "$3/24" dev eth0
    exec "${@:4}"
    ;;
esac
