# Makes the hosts of the group `gpu_nodes` nodes of a site. Run on a machine with a context of the site:
#   ansible-playbook -i hosts.ini deploy/provision/ansible.yml -e package="$PWD"/target/package/spillway_0.1.0_amd64.deb
# The package may be a .deb or an .rpm. Run again, it changes nothing on nodes that are enrolled.
- name: Make a token for all of them
  hosts: localhost
  connection: local
  gather_facts: false
  tasks:
    - name: Ask the site for it
      ansible.builtin.command:
        cmd: federation node add '*' --count {{ groups['gpu_nodes'] | length }} --ttl 1h
      register: enrolment
      changed_when: true
      failed_when: false
      no_log: true
    - name: Report why there is no token
      ansible.builtin.fail:
        msg: "{{ enrolment.stderr | default('', true) or enrolment.msg }}"
      when: enrolment.rc != 0

- name: Enrol them
  hosts: gpu_nodes
  become: true
  gather_facts: false
  vars:
    start_timeout_seconds: 600
    package_file: /root/spillway{{ package | splitext | last }}
  tasks:
    - name: Copy the package
      ansible.builtin.copy:
        src: "{{ package }}"
        dest: "{{ package_file }}"
        mode: "0644"
    - name: Install the Debian package
      ansible.builtin.apt:
        deb: "{{ package_file }}"
      when: package is search('\.deb$')
    - name: Install the RPM package # noqa: command-instead-of-module (Ansible has no built-in module for SUSE)
      ansible.builtin.command:
        argv: [rpm, --upgrade, "{{ package_file }}"]
      environment:
        LC_ALL: C
      register: installation
      changed_when: installation.rc == 0
      failed_when: installation.rc != 0 and (installation.stderr is not search('is already installed') or installation.stderr is search('newer than'))
      when: package is search('\.rpm$')
    - name: See whether the machine is a node already
      ansible.builtin.command:
        cmd: gpu-agent run --config /etc/spillway/agent.toml --check
      register: identity
      changed_when: false
      failed_when: false
    - name: Hand out the token
      ansible.builtin.copy:
        content: "{{ hostvars['localhost'].enrolment.stdout }}"
        dest: /etc/spillway/enrol.token
        mode: "0600"
      when: identity.stdout is not match('node ')
      no_log: true
    - name: Start the agent and wait for it
      block:
        # It fails for a unit that systemd has not loaded, which has nothing to reset.
        - name: Forget earlier failures # noqa: command-instead-of-module (the module cannot reset a unit)
          ansible.builtin.command:
            cmd: systemctl reset-failed spillway-agent
          changed_when: false
          failed_when: false
        # The start completes only when the agent has enrolled, which takes as long as its site is unreachable.
        - name: Start the agent
          ansible.builtin.systemd_service:
            name: spillway-agent
            enabled: true
            state: started
            no_block: true
        - name: Wait until it runs or has failed # noqa: command-instead-of-module (it only reads)
          ansible.builtin.command:
            cmd: systemctl show --property ActiveState,NRestarts spillway-agent
          register: unit
          changed_when: false
          until: unit.stdout is search('ActiveState=(active|failed)|NRestarts=[1-9]')
          retries: "{{ start_timeout_seconds | int // 2 }}"
          delay: 2
        - name: Check that it runs
          ansible.builtin.assert:
            that: unit.stdout is search('ActiveState=active')
            quiet: true
      rescue:
        - name: Read its log
          ansible.builtin.shell:
            cmd: |
              journalctl --unit spillway-agent --lines 30 --no-pager --output cat
              tail --lines 30 /var/log/spillway/agent/*.log 2>/dev/null || true
          register: agent_log
          changed_when: false
        - name: Report why the agent did not start
          ansible.builtin.fail:
            msg: "{{ ['spillway-agent did not start. Its log ends with:'] + agent_log.stdout_lines }}"
    - name: Remove the token
      ansible.builtin.file:
        path: /etc/spillway/enrol.token
        state: absent
