# shellcheck shell=bash
# shellcheck disable=SC2154 # variables of os.sh
# The images that the parts of tests/os.sh boot; sourced, from the root of the workspace.

# shellcheck source=tests/os/cache.sh
. tests/os/cache.sh

# Builds an image: name, number of its version, further options of build.sh. `programs` names their directory.
build_image() {
  local inputs version
  inputs=$(image_digest "$programs")
  version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
  MUSTER_BIN=$programs cached "$1" "$inputs" deploy/os/build.sh --version "$version+os.$2" "${@:3}" --out
}

image() { build_image "$1" "$2" --emulation --unsigned --formats release "${@:3}"; }

small() { image "$@" --drivers virtio --no-kubernetes; }

# An image with programs that only fail, which also makes it quick to send. A fourth argument is a line for tmpfiles.d,
# and further ones are options.
broken() {
  local overlay name
  overlay=$(mktemp -d)
  for name in bin/musterd lib/muster/etcd lib/muster/etcdutl; do install -D /bin/false "$overlay/usr/$name"; done
  [[ ! ${4-} ]] || install -D -m 0644 /dev/stdin "$overlay/usr/lib/tmpfiles.d/broken.conf" <<<"$4"
  small "$1" "$2" --overlay "$overlay" --kernel-args "$3" "${@:5}"
  rm -r "$overlay"
}

# Builds the programs of the last release into a directory.
make_released_programs() {
  (cd target/previous/source && CARGO_BUILD_BUILD_DIR="$repository/target" \
    CARGO_TARGET_DIR="$repository/target/previous" cargo build --locked --profile emulation -p musterd -p muster-boot -p muster-os)
  install -D -t "$1" target/previous/emulation/{musterd,muster-init,muster-os,muster-initrd} target/previous/debug/musterctl
}

# Builds an image with the programs and the scripts of the last release: name, further options of its build.sh.
released() {
  local programs=$MUSTER_OS_IMAGES/released-programs source=$PWD/target/previous/source
  tests/other-versions.sh previous
  cached released-programs target/previous/built make_released_programs
  mkdir -p "$source/target" && ln -sfn "$PWD/target/os" "$source/target/os"
  MUSTER_BIN=$programs cached "$1" "$programs" "$source/deploy/os/build.sh" \
    --version "$("$programs/musterd" -V | sed 's/.* //; s/+.*//')+os.1" \
    --emulation --unsigned --formats iso --drivers virtio --no-kubernetes "${@:2}" --out
}

# shellcheck source=tests/os/extension-images.sh
. tests/os/extension-images.sh

images_of() {
  local overlay name signed inputs programs=target/emulation
  [[ $1 != reuse ]] || return 0
  if [[ $1 == smoke || $1 == no-kvm ]]; then
    # One node is fast enough with the programs of the shared build, so nothing is compiled.
    programs=$MUSTER_BIN small smoke 1 --formats raw
    return
  fi
  if [[ $1 == rebuild || $1 == fencing ]]; then
    deploy/kubernetes/prepare.sh
    programs=$MUSTER_BIN image rebuild 1 --formats raw --drivers virtio --components target/kubernetes
    return
  fi
  step 'programs for the images' prepare_emulation
  case $1 in
    image | kubernetes | secure | secure-install | platforms | released | space)
      for name in owner other; do cached $name '' deploy/os/keys.sh; done
      signed=(--secure-boot "$MUSTER_OS_IMAGES/owner")
      ;;&
    image | kubernetes)
      deploy/kubernetes/prepare.sh
      image full 1 "${signed[@]}" --formats raw,iso,release --components target/kubernetes
      ;;&
    kubernetes)
      deploy/prerequisites.sh nfs-ganesha nfs-ganesha-vfs
      image full-second 2 "${signed[@]}" --drivers virtio --components target/kubernetes
      ;;
    secure | secure-install | platforms | released | space)
      inputs=$(tools_digest)
      cached open-iscsi "$inputs" deploy/os/extension.sh open-iscsi "${signed[@]}" --out
      small signed 1 "${signed[@]}" --formats raw,iso,pxe --extension "$MUSTER_OS_IMAGES/open-iscsi/open-iscsi.raw"
      ;;&
    secure | released) small signed-second 2 "${signed[@]}" ;;&
    released)
      released released
      released released-signed "${signed[@]}"
      ;;&
    readme)
      # Only the programs differ from the default build: they are compiled without link-time optimisation.
      build_image default 1 --formats iso
      ;;&
    secure)
      broken no-tpm 3 initcall_blacklist=crb_acpi_driver_init '' "${signed[@]}"
      broken unsigned 4 loglevel=4
      unpack_packages trixie target/virt-firmware python3-virt-firmware
      # The firmware would start it, and the TPM would not unseal for it.
      cp "$MUSTER_OS_IMAGES"/owner/db.* "$MUSTER_OS_IMAGES/other"
      broken other-policy 5 loglevel=4 '' --secure-boot "$MUSTER_OS_IMAGES/other"
      ;;
    extensions) extension_images ;;
    devices) device_image ;;
    arm64)
      deploy/prerequisites.sh qemu-system-arm qemu-efi-aarch64
      step 'programs for arm64' prepare_emulation arm64
      local -x XDG_CONFIG_HOME=$MUSTER_OS_IMAGES/extension-keys
      local architecture=arm64
      programs=target/aarch64-unknown-linux-gnu/emulation
      small arm64 1 --architecture arm64 --formats iso
      # Its build checks the lists of drivers.
      image arm64-second 2 --architecture arm64 --no-kubernetes --extension lvm
      ;;
    screen)
      unpack_packages trixie target/ipxe ipxe
      unpack_packages trixie target/console-fonts console-setup-linux
      ;;&
    image) small again 1 ;;&
    image | cluster | fallback | install | disks | space | clocks | workers | adopt | platforms | secure-install | access | screen)
      small first 1 --formats raw,iso,pxe
      ;;&
    cluster | fallback | adopt | released | readme) small second 2 ;;&
    fallback)
      broken panics 3 rdinit=/none
      broken hangs 4 panic=0 'w /proc/sysrq-trigger - - - - c'
      broken fails 5 loglevel=4
      overlay=$(mktemp -d)
      mkdir -p "$overlay/usr/lib/systemd/system"
      ln -s /dev/null "$overlay/usr/lib/systemd/system/systemd-networkd.service"
      small offline 6 --overlay "$overlay"
      rm -r "$overlay"
      ;;
  esac
}
