# shellcheck shell=bash
# shellcheck disable=SC2034 # run.sh reads the tables
# The suites of tests/run.sh, in the order in which they run; sourced.
#
#   tests  NAME MODE 'NEEDS' 'DESCRIPTION' FILTER...     the tests that any of these nextest filters selects
#   script NAME MODE 'NEEDS' 'DESCRIPTION' 'COMMAND'
#   os_part NAME 'DESCRIPTION'                           the suite os-NAME of the group `os`, which is tests/os/NAME.sh
#
# Each need is a function prepare_NEED of common.sh or run.sh. The modes:
#
#   source   before the build
#   alone    on an idle machine, before the background builds start
#   serial   next to the background builds
#   shared   in one run of nextest with the other suites of this mode, so that tests that wait overlap
#   last     after the background builds: some of these tests have time limits of a second

suites=()
declare -A mode=() needs=() about=() filters=() commands=() groups=()
suite() { suites+=("$1") && mode[$1]=$2 needs[$1]=$3 about[$1]=$4; }
tests() { suite "$@" && filters[$1]=$(printf '%s\n' "${@:5}"); }
script() { suite "$@" && commands[$1]=$5; }
os_part() { script "os-$1" serial binaries "$2" "tests/os.sh $1" && groups[os]+=" os-$1"; }

# Prints the filter for a binary of tests/e2e, or for its tests whose names begin with a pattern.
e2e() { echo "(binary_id(=muster-tests::$1)${2:+ & test(/^$2/)})"; }

script lint source '' 'format, shellcheck' lint
tests structure source '' 'layers, import cycles, links, licences, the .proto contract' 'binary_id(=muster-structure::structure)'
tests floods alone 'lab' 'a bounded flood of both ports' "$(e2e security floods::)"
tests large alone 'lab newer_etcd' 'a member joins an etcd of 2 GiB' "$(e2e etcd large_member::)"
tests kubernetes serial 'lab kubernetes kubernetes_clients coredns dns_clients last_release s3' 'real Kubernetes: workloads, drains, restore' \
  "$(e2e kubernetes) - $(e2e kubernetes upgrade::)"
tests kubernetes-upgrade serial 'lab two_minors' 'four nodes, from one Kubernetes minor to the next' \
  "$(e2e kubernetes upgrade::)"
tests headlines serial 'lab kubernetes s3 age' 'a selection: failover, a chart, GitOps with healing, a backup to S3, a rebuild' \
  "$(e2e kubernetes failover::a_dead_machine_)" \
  "$(e2e kubernetes charts::a_directory_)" \
  "$(e2e kubernetes gitops::a_cluster_follows_)" \
  "$(e2e kubernetes rebuild::a_bucket_)" \
  "$(e2e etcd bucket::snapshots_reach_)"
tests memory-snapshot serial 'lab guest' 'a voter in QEMU resumes from a snapshot with its memory' "$(e2e disk rollback::memory::)"
script drivers serial '' 'the OS drivers against stand-ins' tests/drivers.sh
script demo serial 'binaries' 'the demo with an upgrade under load' 'in_memory deploy/demo.sh --upgrade --check'
script demo-kubernetes serial 'binaries' 'the demo with real Kubernetes' 'in_memory deploy/demo.sh --kubernetes --check'
script demo-self-managing serial 'binaries' 'the demo of a cluster that follows an object and heals' \
  'in_memory deploy/demo.sh --kubernetes --self-managing --check'
script demo-failover serial 'binaries' 'the demo of a database that outlives its machine' 'in_memory deploy/demo.sh --kubernetes --failover --check'
script quick-start serial 'binaries' 'the commands of the quick start' 'in_memory tests/quick-start.sh'
script install serial 'binaries kubernetes' 'the packages, and the install page in containers and a VM' tests/install.sh
script demo-docker serial 'binaries' 'the demo with Kubernetes in Docker' 'deploy/demo.sh --docker --check'
script demo-os serial 'binaries' 'the demo of Muster OS in QEMU: boot, upgrade, fallback' 'deploy/demo.sh --os --check'
script demo-secure serial 'binaries' 'the demo with Secure Boot and encryption: upgrade, cleared TPM' 'deploy/demo.sh --os --secure --check'
os_part smoke 'one node from the programs of the shared build, in about five minutes'
os_part no-kvm 'the probe of KVM; cluster create with a /dev/kvm that does not work'
os_part reuse 'an image is built again only if its inputs have changed'
os_part image 'no shell in it, its size, and two equal builds'
os_part cluster 'three machines from one image: network changes, an upgrade under load, reset'
os_part readme 'the default ISO on three machines with different clocks, a worker from its own medium, an upgrade'
os_part workers 'a worker from its own medium and an adopted one get no secret; os config reaches the named node'
os_part released 'plain and encrypted disks of the last release, with a data disk: upgrade and rollback'
os_part access "maintenance mode: a wrong node.yaml, the machines' keys, a removed admin, the slot and the audit log"
os_part clocks 'clocks that are hours apart or were never set, time set, and one node with a time server'
os_part fallback 'images that are refused or do not boot, a power cut while a slot is written, rollback, a damaged slot'
os_part install 'from a USB stick, with a power cut; the recovery of an admin from a CD'
os_part disks 'a forgotten medium; data disks that are old, moved, missing or late; wipe disk'
os_part space 'a full or damaged state partition: its reserve, its repairs, backups, growth, and a reset by discard'
os_part adopt 'maintenance mode, a stranger, bad configurations, machine.install.image, a reboot for the configuration'
os_part kubernetes 'a config drive, no DHCP; a pod with NFS and an encrypted XFS disk; upgrades of Kubernetes and of the OS'
os_part rebuild 'a lost machine with Kubernetes returns from its backup, with the programs of the shared build'
os_part fencing 'softdog and a hardware watchdog reset a cut-off worker before its pod starts elsewhere'
os_part secure 'Secure Boot and encryption: unsigned images, upgrades, a moved disk, a cleared TPM, a changed dbx'
os_part secure-install 'Secure Boot and encryption from a CD and by adoption; SMBIOS; an unsigned medium; no TPM; reset'
os_part extensions 'qemu-guest-agent and open-iscsi; broken, foreign and large extensions; upgrade and rollback'
os_part devices 'XFS, raw and TPM-sealed partitions; the extensions for LVM, multipath and graphics'
os_part screen 'the monitor, iPXE, another serial port, a late network card, a root that is not found'
os_part platforms 'NoCloud, and a metadata service; bad user data'
os_part arm64 'on arm64: an installation from the ISO, and an upgrade'
script docker serial 'binaries' 'local clusters in Docker: bad input, interruptions, network' tests/docker.sh
tests smoke shared 'lab' 'a selection: bootstrap and joins' "$(e2e formation birth::)" "$(e2e formation joins::)"
tests promises shared 'lab newer_etcd last_release' 'a selection: one cluster, one node at a time, no lost write, upgrades' \
  "$(e2e formation second_cluster::)" "$(e2e formation giving_way::six_machines_)" \
  "$(e2e formation birth_faults::split::)" \
  "$(e2e formation birth_faults::partitions::a_partition_in_which_no_side_)" \
  "$(e2e group rollouts::all_nodes_are_restarted_one_at_a_time_)" \
  "$(e2e group rollouts::two_operators_cannot_)" \
  "$(e2e group rollout_faults::)" \
  "$(e2e group one_lock::)" \
  "$(e2e group schedules::under_any_faults_)" \
  "$(e2e disk power_cut_cluster::)" \
  "$(e2e disk rollback::minority::a_restored_voter_)" \
  "$(e2e disk rollback::majority::of_three_images_)" \
  "$(e2e disk rollback::forks::an_operator_keeps_the_newer_)" \
  "$(e2e group exactly_once::)" \
  "$(e2e group roles::a_standby_)" \
  "$(e2e group released::)" \
  "$(e2e group takeover::)" \
  "$(e2e operating lists::)" \
  "$(e2e disk old_states::)"
tests formation shared 'lab last_release' 'bootstrap and joins, with a fault at each step' "$(e2e formation)"
tests group shared 'lab newer_etcd versions' 'partitions, clocks, rollouts, mixed versions' "$(e2e group)"
tests etcd shared 'lab newer_etcd s3 age last_release' 'members, snapshots, restore, quorum loss' "$(e2e etcd) - $(e2e etcd large_member::)"
tests disk shared 'lab' 'full, hung, damaged and restored disks; power cuts' "$(e2e disk) - $(e2e disk rollback::memory::)"
tests security shared 'lab scanners last_release' 'roles, audit, foreign peers, secrets' "$(e2e security) - $(e2e security floods::)"
tests operating shared 'lab python_client monitoring host_runtime' 'configuration, metrics, releases, bad input, local clusters' "$(e2e operating)"
script coverage last 'all_targets' 'every test is in a suite, and no filter is empty' check_coverage
tests unit last 'lab shells all_targets' 'unit, model and in-process tests' \
  'all() - (package(=muster-tests) & kind(test)) - binary_id(=muster-structure::structure)'

# What tests/run.sh runs without arguments.
groups[gate]='lint structure demo demo-kubernetes smoke coverage unit'
# Parts of other suites. `--all` leaves them out.
selections=(smoke promises headlines)
# The scripts in tests/ that neither a suite nor soak.sh has to run.
not_tests=(advisories bench check common mirror other-versions python-client record-state run soak suites unit vm)
# The scripts in tests/os that are no parts.
os_helpers=(cache extension-images images lab platform-firewall platform-service protection)
