- name: Use the modules of kubernetes.core
  hosts: localhost
  connection: local
  gather_facts: false
  vars:
    ansible_python_interpreter: "{{ ansible_playbook_python }}"
  tasks:
    - name: k8s creates a namespace
      kubernetes.core.k8s: {kind: Namespace, name: ansible}

    - name: k8s creates a Deployment
      kubernetes.core.k8s:
        definition:
          apiVersion: apps/v1
          kind: Deployment
          metadata: {name: ansible, namespace: ansible}
          spec:
            replicas: 0
            selector:
              matchLabels: {app: ansible}
            template:
              metadata:
                labels: {app: ansible}
              spec:
                terminationGracePeriodSeconds: 0
                containers:
                  - {name: main, image: "busybox:test", command: [/busybox, sleep, "3600"]}

    - name: k8s_scale scales the Deployment and waits for its pod
      kubernetes.core.k8s_scale:
        api_version: apps/v1
        kind: Deployment
        namespace: ansible
        name: ansible
        replicas: 1
        wait_timeout: 180
      register: scaled

    - name: k8s_exec returns the output and the exit code
      kubernetes.core.k8s_exec:
        namespace: default
        pod: target
        command: sh -c 'echo out; echo err >&2; exit 3'
      register: executed
      failed_when: executed.rc | default(none) != 3

    - name: Check the results
      ansible.builtin.assert:
        that:
          - scaled.changed
          - scaled.result.status.readyReplicas == 1
          - executed.stdout_lines == ["out"]
          - executed.stderr_lines == ["err"]
