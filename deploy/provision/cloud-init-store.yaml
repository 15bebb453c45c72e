#cloud-config
# Makes a machine a separate store. Enrol the store first, with the context of an admin, and paste the output:
#   federation store add --dir identity --name store-1 && tar -C identity -cz . | base64 -w0 && rm -r identity
# This file then holds the store's key, with which its files can be read. Use it for one machine.
write_files:
  - path: /root/store-identity.tar.gz
    permissions: "0600"
    encoding: b64
    content: PASTE-IT-HERE
  - path: /etc/spillway/store.env
    content: |
      STORE_MAX=2Ti
      STORE_FLAGS=--listen 0.0.0.0:7180
runcmd:
  # From wherever you keep packages.
  - [curl, -fsSo, /root/spillway.deb, "https://packages.example.org/spillway.deb"]
  # The configuration above stays.
  - [apt-get, install, -y, -o, "Dpkg::Options::=--force-confold", /root/spillway.deb]
  # Mount the store's disk here, with cloud-init's `mounts`.
  - [mkdir, -p, /var/lib/spillway/store]
  - [tar, -C, /var/lib/spillway/store, --no-same-owner, -xzf, /root/store-identity.tar.gz]
  - [rm, /root/store-identity.tar.gz]
  - [systemctl, enable, --now, --no-block, spillway-store]
