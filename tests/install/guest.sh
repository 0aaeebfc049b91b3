# shellcheck shell=bash
# shellcheck disable=SC2154 # tests/install.sh puts the page's commands before this
# The part `vm` of tests/install.sh. The machine runs it at each boot, as operator and as node.

processes() { pgrep -x 'musterd|etcd|containerd|kubelet|kube-apiserver|sleep'; }

if [[ ! -d prod ]]; then
  [[ $(stat -fc %T /sys/fs/cgroup) == cgroup2fs ]]
  eval "$page_init --control-planes 1"
  cp prod/node.yaml .
  eval "$page_node"
  eval "$page_connect"
  kubectl wait --for=condition=Ready node/cp-1 --timeout=5m
  [[ $(sysctl -n kernel.pid_max net.ipv4.ip_local_reserved_ports | xargs) == '4194304 50000' ]]
  # As process 1, sleep ignores SIGTERM.
  until kubectl run stubborn --image=muster.internal/busybox:1 -- sleep 1d; do sleep 2; done
  kubectl wait --for=condition=Ready pod/stubborn --timeout=5m

  before=$(processes)
  musterd install --config node.yaml
  apt-get install ./next.deb
  [[ $(processes) == "$before" ]]

  date +%s >reboot-time
  systemctl reboot
else
  stopped=$(journalctl -b -1 -o short-unix | sed -n '$s/\..*//p')
  journalctl -b -1 -o short-unix --since "@$(<reboot-time)" _PID=1 | grep -E 'Muster|libcontainer|Local File' >order
  cat order
  echo "shutdown: $((stopped - $(<reboot-time))) s; until this script: $(($(date +%s) - $(<reboot-time))) s"
  # systemd waits 90 s for a process that is left.
  (($(date +%s) - $(<reboot-time) < 80))
  # musterd stops the containers before it ends, and systemd then stops the sandboxes.
  [[ $(grep -oP 'Stopped .*\K(Muster|libcontainer|Local File Systems\.)' order | uniq | xargs) == \
    ?(libcontainer\ )'Muster libcontainer Local File Systems.'* ]]

  # The node starts from its own binaries.
  /opt/muster-node/bin/musterd install --config node.yaml --wait 5m
  until pgrep -fx 'sleep 1d'; do sleep 2; done

  /opt/muster-node/bin/musterd uninstall
  [[ ! $(processes) && ! $(pgrep containerd-shim) && ! -e /opt/muster-node && -e /var/lib/muster/identity.key ]]
  if grep -rl musterd /etc/systemd /etc/sysctl.d; then exit 1; fi
  apt-get remove -y muster
  [[ ! -L /usr/bin/kubectl ]]
  pass
fi
