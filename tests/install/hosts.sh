# shellcheck shell=bash
# shellcheck disable=SC2154,SC2034,SC2016 # variables of tests/install.sh; the machines expand their commands
# The part `hosts` of tests/install.sh; sourced after cluster.sh.

# Runs commands on a machine that has the umask of hardening guides.
hardened() { on "$1" "umask 077; $2"; }

part_hosts() {
  local base node mount command install='musterd install --config node.yaml'
  debian_base iptables nftables conntrack kmod procps rpm ufw firewalld containerd
  create_lab
  for node in 1 2; do
    machine "n$node" "1$node" --volume "$dist:/dist:ro" --volume "$PWD/target/kubernetes/images:/images:ro" --volume /opt
    # A firewalld that is stopped during its start leaves its table.
    on "n$node" 'systemctl disable --now --quiet firewalld containerd; nft flush ruleset'
  done
  hardened n1 'rpm --quiet --install --nodeps /dist/*.rpm'
  hardened n2 'tar -C /usr/local -xf /dist/muster-*.tar.gz && [[ ! $(find /usr/local -type d ! -perm -555) ]]'
  # This node begins with Debian's containerd and runc.
  on n2 'mkdir bundled && mv /usr/local/lib/muster/{containerd,containerd-shim-runc-v2,ctr,runc} bundled'
  hardened n1 'musterctl init prod --kubernetes --control-planes 1 --static 10.0.0.11 >/dev/null
    sed "s/^cluster:/&\n  network: {routing: vxlan}/; s|^machine:|&\n  audit: {file: /var/log/muster/audit}|" prod/node.yaml >node.yaml'

  for mount in /opt /var; do
    refused n1 78 "$mount is mounted with noexec" "unshare -m sh -c 'mount -o remount,bind,noexec $mount; musterd --check install --config node.yaml'"
  done
  refused n1 78 '/opt is mounted read-only' "unshare -m sh -c 'mount -o remount,bind,ro /opt; $install'"
  # A service that cannot start, and one that ends by itself.
  for command in /missing '/usr/bin/timeout 1 sleep 2'; do
    hardened n1 "mkdir -p /etc/systemd/system/musterd.service.d
      printf '[Service]\nExecStart=\nExecStart=$command\n' >/etc/systemd/system/musterd.service.d/own.conf"
    hardened n1 "! $install"' && ! systemctl is-enabled musterd && [[ $(systemctl show -P SubState musterd) != *@(running|restart) ]]'
  done

  hardened n1 'printf "[Service]\nEnvironment=https_proxy=http://127.0.0.1:9\n" >/etc/systemd/system/musterd.service.d/own.conf
    rmdir /var/lib/muster; mkdir -p /var/big/muster; ln -s /var/big/muster /var/lib/muster
    musterd firewall ufw --config node.yaml >rules
    sed -i s/IPV6=yes/IPV6=no/ /etc/default/ufw; ufw logging off; sh rules; ufw --force enable'
  hardened n1 "$install --wait 3m"' && grep -qz ^https_proxy= "/proc/$(pgrep -x containerd)/environ"'
  on n1 'musterctl token create --role worker --node-config -' | hardened n2 'cat >node.yaml'
  hardened n2 'sed -i s/^IPv6_rpfilter=.*/IPv6_rpfilter=no/ /etc/firewalld/firewalld.conf; systemctl start firewalld
    musterd firewall firewalld --config node.yaml >rules; sh -e rules; sh -e rules 2>/dev/null'
  hardened n2 "$install --wait 3m"
  check_firewalls
  check_watchdog
  check_replacement
  check_purge
  remove_containers
}

# Pods behind either firewall reach the API, DNS and each other. `health` sees a rule that only stops pods.
check_firewalls() {
  on n1 'export PATH=$PATH:/usr/lib/muster
    musterctl kubeconfig && musterctl image import /images/busybox.tar && musterctl health --wait --members 2
    until kubectl get serviceaccount default; do sleep 1; done
    kubectl create secret generic own --from-literal=key=text-of-a-secret
    for node in n1 n2; do
      kubectl run "$node" --image muster.internal/busybox:1 --port 8080 --expose --override-type strategic --overrides "{\"spec\": {
        \"nodeName\": \"$node\", \"volumes\": [{\"name\": \"own\", \"secret\": {\"secretName\": \"own\"}}],
        \"containers\": [{\"name\": \"$node\", \"volumeMounts\": [{\"name\": \"own\", \"mountPath\": \"/own\"}]}]}}" \
        -- sh -c "cat /own/key; echo; httpd -f -p 8080 -h /own"
    done
    kubectl wait --for=condition=Ready pod/n1 pod/n2 --timeout=2m
    for node in n1 n2; do
      kubectl exec "$node" -- timeout 60 sh -c "for to in n1 n2; do until timeout 3 wget -qO- \$to:8080/key; do sleep 1; done; done; nc -w 3 kubernetes 443"
    done
    musterctl health --wait
    nft "add table ip own; add chain ip own in { type filter hook input priority 0; }
      add rule ip own in iifname cni0 tcp dport 6443 drop"
    [[ $(musterctl health 2>&1 || true) == *"only from a pod"* ]]
    nft delete table ip own'
}

# A musterd that hangs is replaced, and its pods keep running.
check_watchdog() {
  on n2 'hung=$(pgrep -x musterd) pod=$(pgrep -n -f "httpd -[f]"); kill -STOP "$hung"
    timeout 120 tail --pid "$hung" -f /dev/null
    timeout 60 sh -c "until pgrep -x musterd; do sleep 1; done"
    musterd install --config /etc/muster/node.yaml --wait 2m && kill -0 "$pod"'
}

# Pods keep running through the change to the package's containerd. An older one then does not replace that.
check_replacement() {
  on n2 'pod=$(pgrep -n -f "httpd -[f]"); [[ $("/proc/$(pgrep -x containerd)/exe" --version) == *" 1.6."* ]]
    mv bundled/* /usr/local/lib/muster
    musterd install --config node.yaml --replace-binaries --wait 3m
    cmp /usr/local/lib/muster/containerd "/proc/$(pgrep -x containerd)/exe" && sleep 5 && kill -0 "$pod"'
  on n1 'export PATH=$PATH:/usr/lib/muster
    kubectl exec n2 -- true && [[ $(kubectl get pod n2 -o "jsonpath={..restartCount}") == 0 ]]'
  on n2 'cd /usr/local; cp bin/musterd next && echo >>next && mv next bin/musterd
    printf "#!/bin/sh\necho containerd 1.6.20\n" >next && chmod 755 next && mv next lib/muster/containerd'
  refused n2 78 'containerd from 2.' 'musterd install --config node.yaml --replace-binaries'

  # A running node must not skip a version. The process keeps its file while a script states the old version.
  on n2 'cd /opt/muster-node/bin; mv musterd kept && printf "#!/bin/sh\necho musterd 0.1.0\n" >musterd && chmod 755 musterd'
  refused n2 78 'upgrade all nodes to 0.2.0' 'musterd install --config node.yaml --replace-binaries'
  on n2 'cd /opt/muster-node/bin; mv kept musterd'
}

check_purge() {
  on n1 '[[ -s /var/log/muster/audit && $(grep -rls text-of-a-secret /var/log/pods /var/lib/kubelet | wc -l) -ge 2 ]]
    # Anywhere else in the directory of an unknown pod, kubelet itself would delete the file.
    volume=/var/lib/kubelet/pods/other/volumes/kubernetes.io~local-volume/data
    mkdir -p /var/kept $volume && echo data >/var/kept/file && mount --bind /var/kept $volume
    mkdir /var/kept/disk && mount -t tmpfs none /var/kept/disk && echo other >/var/log/containers/of-podman
    musterd uninstall --purge
    mountpoint /var/kept/disk && rm /var/log/containers/of-podman || exit
    left=$(find /var/log/{pods,containers,kube-apiserver,muster} /var/lib/{kubelet,cni} /var/big /run/muster ! -type d 2>/dev/null || true)
    [[ ! $left ]] || { echo "left: $left" && exit 1; }
    grep data /var/kept/file'
}
