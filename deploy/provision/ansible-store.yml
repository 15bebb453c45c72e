# Makes the hosts of the group `stores` separate stores of a site. Run on a machine with the context of an admin:
#   ansible-playbook -i hosts.ini deploy/provision/ansible-store.yml -e store_max=2Ti
# The hosts have the package, and the store's disk at /var/lib/spillway/store. Run again, it changes only the size.
- name: Set up stores
  hosts: stores
  become: true
  gather_facts: false
  vars:
    store_dir: /var/lib/spillway/store
    store_name: "{{ inventory_hostname_short | lower }}"
  tasks:
    - name: See whether the store is enrolled
      ansible.builtin.stat:
        path: "{{ store_dir }}/store.pem"
      register: certificate
    # The store gets a key of its own. The admin's key stays on this machine.
    - name: Enrol it
      when: not certificate.stat.exists
      block:
        - name: Create a directory for its identity
          ansible.builtin.tempfile:
            state: directory
          delegate_to: localhost
          become: false
          register: identity
        - name: Ask the site for a certificate
          ansible.builtin.command:
            argv: [federation, store, enroll, --dir, "{{ identity.path }}", --name, "{{ store_name }}"]
          delegate_to: localhost
          become: false
          changed_when: true
        - name: Create the store's directory
          ansible.builtin.file:
            path: "{{ store_dir }}"
            state: directory
            mode: "0700"
        - name: Copy the identity, the certificate last
          ansible.builtin.copy:
            src: "{{ identity.path }}/{{ item }}"
            dest: "{{ store_dir }}/{{ item }}"
            mode: "0600"
          diff: false
          loop: [store.lock, settings, store.key, store.csr, store.pem]
      always:
        - name: Delete the local copy
          ansible.builtin.file:
            path: "{{ identity.path }}"
            state: absent
          delegate_to: localhost
          become: false
          when: identity.path is defined
    - name: Set its size
      ansible.builtin.lineinfile:
        path: /etc/spillway/store.env
        regexp: ^STORE_MAX=
        line: STORE_MAX={{ store_max }}
      register: size
    - name: Start it
      ansible.builtin.systemd_service:
        name: spillway-store
        enabled: true
        state: "{{ 'restarted' if size.changed else 'started' }}"
        no_block: true
    - name: Wait until the site hears from it
      ansible.builtin.command:
        cmd: federation store ls -o json
      delegate_to: localhost
      become: false
      register: stores
      changed_when: false
      until: (stores.stdout | from_json)['items'] | selectattr('name', 'eq', store_name) | selectattr('state', 'eq', 'up') | list
      retries: 60
      delay: 2
