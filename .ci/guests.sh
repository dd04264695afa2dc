# shellcheck shell=bash
# Minimal Debian machines under qemu, with their files in the working directory. They share a bridge
# that has no route outside, so the caller must have its own network and mount namespaces.

names=([1]=north [2]=south [3]=west)
subnet=192.0.2
# The machine that has a second disk for /var.
separate_var=3
pids=()

# Downloads the system into the directory $1, with the further packages $2.
download-system() {
    local packages=systemd,systemd-sysv,udev,passwd,iproute2,kmod,openssh-server
    rm -rf "$1.new"
    mmdebstrap --variant=essential --dpkgopt=force-unsafe-io \
        --include="$packages,tiny-initramfs,linux-image-cloud-amd64${2:+,$2}" bookworm "$1.new"
    mv "$1.new" "$1"
}

create-network() {
    ip link set lo up
    ip link add lab up type bridge
    ip address add $subnet.100/24 dev lab
    echo '127.0.0.1 localhost' >hosts

    local n
    for n in "${!names[@]}"; do
        ip tuntap add "tap$n" mode tap
        ip link set "tap$n" up master lab
        echo "$subnet.$n ${names[n]}" >>hosts
    done
    mount --bind hosts /etc/hosts
    ssh-keygen -q -t ed25519 -N '' -f key
}

# Gives machine $1 new disks. Like Debian's installer, it maps the machine's name to loopback.
create-disk() {
    echo "${names[$1]}" >system/etc/hostname
    sed "s/^$subnet.$1 /127.0.1.1 /" hosts >system/etc/hosts
    : >system/etc/resolv.conf
    printf '[Match]\nName=e*\n[Network]\nAddress=%s/24\nLinkLocalAddressing=no\n' "$subnet.$1" \
        >system/etc/systemd/network/lab.network
    chroot system systemctl --quiet enable systemd-networkd
    install -D key.pub system/root/.ssh/authorized_keys

    rm -f "disk$1" "var$1"
    : >system/etc/fstab
    if [ "$1" = $separate_var ]; then
        # Under emulation on a busy host, udev can take minutes to find the disk.
        echo 'LABEL=var /var ext4 x-systemd.device-timeout=0 0 0' >system/etc/fstab
        mke2fs -q -t ext4 -L var -d system/var/ "var$1" 2G
    fi
    mke2fs -q -t ext4 -d system/ "disk$1" 3G
}

# NVMe and ext4 are built into the kernel, so it needs no initial file system.
boot() {
    local n var_disk
    for n; do
        # A second NVMe disk could take the name of the first.
        var_disk=()
        [ "$n" != $separate_var ] || var_disk=(-drive "file=var$n,format=raw,if=virtio")

        qemu-system-x86_64 -machine "accel=${QEMU_ACCEL:-kvm:tcg}" -m 512 -nodefaults -display none \
            -serial "file:console$n" -kernel system/boot/vmlinuz-* \
            -append 'root=/dev/nvme0n1 rw console=ttyS0 quiet mitigations=off cryptomgr.notests' \
            -drive "file=disk$n,format=raw,if=none,id=disk" -device nvme,drive=disk,serial=1 \
            -nic "tap,ifname=tap$n,script=no,downscript=no,model=virtio,mac=52:54:00:00:00:0$n" \
            "${var_disk[@]}" 2>"qemu$n" &
        pids[n]=$!
    done
    for n; do
        eventually on "$n" true
    done
}

# The machines lose their page caches.
cut-power() {
    local n
    for n; do
        kill -KILL "${pids[n]}"
        wait "${pids[n]}" 2>/dev/null || true
    done
}

ssh_options=(-F none -i key -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null)
ssh_options+=(-o LogLevel=error -o BatchMode=yes -o ConnectTimeout=30 -o KexAlgorithms=curve25519-sha256)

scp() {
    command scp "${ssh_options[@]}" "$@"
}

# Runs the script $2 on machine $1.
on() {
    ssh -n "${ssh_options[@]}" "root@${names[$1]}" "set -ex; $2"
}

# Repeats a command until it succeeds, for up to five minutes.
eventually() {
    local deadline=$((SECONDS + 300))
    until "$@" &>attempt; do
        if [ $SECONDS -ge $deadline ]; then
            cat attempt
            return 1
        fi
        sleep 2
    done
}
