# build.sh stages the files, and defines the macros that start with keelson_.
%global __os_install_post %{nil}
%global _build_id_links none

Name: keelson
Version: %{keelson_version}
Release: 1
Summary: Kubernetes control plane and node, run as systemd units
License: Apache-2.0
AutoReqProv: no
Requires: glibc >= %{keelson_glibc}, libgcc, systemd, kmod, util-linux, iproute, nftables, conntrack-tools, tar, gzip
Requires: (containerd or containerd.io or cri-o)
# Version 10 of the RHEL family has neither. Preflight checks for the plugins.
Recommends: (containernetworking-plugins or kubernetes-cni)
Requires: ((container-selinux and policycoreutils) if selinux-policy)
Recommends: ca-certificates, iptables-nft
Suggests: nfs-utils, iscsi-initiator-utils, e2fsprogs
Conflicts: kubeadm, kubelet

%description
Installing or upgrading this package starts and restarts nothing. Set a machine
up with "kubeadm init" or "kubeadm join", and switch it to a newly installed
version with "kubeadm upgrade". Only on an adopted node does it start the
kubelet again, which the removal of upstream's package has stopped.

%install
cp -al %{keelson_work}/root/usr %{buildroot}/
cd %{buildroot}
mv usr/share/zsh/vendor-completions usr/share/zsh/site-functions
find usr -type f -print0 | sort -z | xargs -0 sha256sum > %{keelson_work}/rpm.sha256
install -m 644 %{keelson_work}/rpm.sha256 usr/lib/keelson/

# Unlike the post script, this one runs after the previous version's preun.
%posttrans
set -- configure
%include %{keelson_work}/postinst

%preun
if [ "$1" = 0 ]; then set -- remove; else set -- upgrade; fi
%include %{keelson_work}/prerm

%files
%defattr(-,root,root,-)
/usr/bin/*
/usr/lib/keelson
/usr/lib/NetworkManager/conf.d/*
/usr/lib/modules-load.d/*
/usr/lib/sysctl.d/*
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
/usr/share/doc/keelson
/usr/share/man/man?/*
