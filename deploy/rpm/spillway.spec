# One package for the Red Hat and SUSE families, so it uses the macros of neither. ../package.sh builds and strips the
# programs, and defines `repository`, `tree` and `package_version`.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none
%global units spillway-agent.service spillway-controller.service spillway-engine.service spillway-store.service spillway-web.service spillway-notify.service spillway-backup.timer

Name:           spillway
Version:        %{package_version}
Release:        1
Summary:        Federation of GPU clusters
License:        Apache-2.0
Group:          Productivity/Clustering/Computing
Packager:       Spillway developers <spillway@localhost>
Requires(pre):  /usr/sbin/useradd
Requires:       coreutils
Recommends:     ca-certificates
Recommends:     logrotate
Suggests:       podman >= 4.3

%description
Sites lend each other GPUs, and jobs spill from a full site into another one.
This package holds the command line, which is also the controller, the agent
of GPU nodes, and an emulator for trying all of it without a GPU.

%package chaos
Summary:        Fault injection for Spillway sites
Group:          Productivity/Clustering/Computing
Recommends:     nftables
Recommends:     spillway = %{version}-%{release}

%description chaos
Injects faults into sites that it starts itself, or into live ones whose
machines allow it, and reports which guarantees held.

%prep

%build

%install
mkdir -p %{buildroot}
cp -a %{tree}/. %{buildroot}/
gzip -9n %{buildroot}/usr/share/man/man1/*.1
mv %{buildroot}/usr/share/zsh/vendor-completions %{buildroot}/usr/share/zsh/site-functions
install -D -m 644 -t %{buildroot}/usr/lib/systemd/system %{repository}/deploy/systemd/*
install -D -m 644 -t %{buildroot}/usr/share/licenses/spillway %{repository}/LICENSE
mkdir -p %{buildroot}/var/lib/spillway/web %{buildroot}/var/lib/spillway/notify %{buildroot}/var/log/spillway/agent %{buildroot}/var/log/spillway/controller

%pre
for account in spillway spillway-web spillway-notify; do
    getent passwd "$account" >/dev/null ||
        /usr/sbin/useradd --system --user-group --home-dir /var/lib/spillway --no-create-home --shell /usr/sbin/nologin "$account" ||
        exit
done

%post
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
fi
if [ "$1" = 1 ]; then
    echo "Spillway is installed; nothing runs yet. Start with: man federation-init"
fi

%preun
# The argument is 0 for a removal and 1 for an upgrade, which stops nothing.
if [ "$1" = 0 ]; then
    /usr/libexec/spillway/stop-services
    systemctl --quiet --no-reload disable %{units} 2>/dev/null || true
fi

%postun
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
fi

%files
%license /usr/share/licenses/spillway
%doc /usr/share/doc/spillway
/usr/bin/federation
/usr/bin/gpu-agent
/usr/libexec/spillway
/usr/lib/systemd/system/spillway-*
/usr/share/man/man1/federation*
/usr/share/man/man1/gpu-agent*
/usr/share/bash-completion/completions/federation
/usr/share/bash-completion/completions/gpu-agent
/usr/share/fish/vendor_completions.d/federation.fish
/usr/share/fish/vendor_completions.d/gpu-agent.fish
/usr/share/zsh/site-functions/_federation
/usr/share/zsh/site-functions/_gpu-agent
%dir /etc/spillway
%config(noreplace) /etc/spillway/*
%config(noreplace) /etc/logrotate.d/spillway
%dir /etc/needrestart
%dir /etc/needrestart/conf.d
%config(noreplace) /etc/needrestart/conf.d/spillway.conf
%dir /var/lib/spillway
%dir %attr(0700, spillway-web, spillway-web) /var/lib/spillway/web
%dir %attr(0700, spillway-notify, spillway-notify) /var/lib/spillway/notify
%dir /var/log/spillway
%dir %attr(0750, root, root) /var/log/spillway/agent
%dir %attr(0750, spillway, spillway) /var/log/spillway/controller

%files chaos
/usr/bin/chaos
/usr/share/man/man1/chaos*
/usr/share/bash-completion/completions/chaos
/usr/share/fish/vendor_completions.d/chaos.fish
/usr/share/zsh/site-functions/_chaos
