#cloud-config
# Makes each machine that starts with it a node: paste in what `federation node add 'dgx[0001-1250]'` printed.
# The machine's name says which node it becomes. Whoever can read this can enrol a machine while the token is good,
# so give it no longer than the machines need, and take it back after: `federation node token rm ID`.
write_files:
  - path: /etc/spillway/enrol.token
    permissions: "0600"
    content: spe1.PASTE-IT-HERE
  - path: /etc/spillway/agent.toml
    content: |
      dir = "/var/lib/spillway/agent"
      token_file = "/etc/spillway/enrol.token"
      metrics = "0.0.0.0:7190"
runcmd:
  # From wherever you keep packages.
  - [curl, -fsSo, /root/spillway.deb, "https://packages.example.org/spillway.deb"]
  # The configuration above stays.
  - [apt-get, install, -y, -o, "Dpkg::Options::=--force-confold", /root/spillway.deb]
  # The start completes only when the agent has enrolled, and cloud-init must not wait for an unreachable site.
  - [systemctl, enable, --now, --no-block, spillway-agent]
