# The pod whose log and files the clients read, and in which they run commands.
apiVersion: v1
kind: Pod
metadata: {name: target}
spec:
  terminationGracePeriodSeconds: 0
  containers:
    - name: main
      image: busybox:test
      command:
        - /busybox
        - sh
        - -ec
        - /busybox --install -s /bin; echo started; seq 20000 >/data/numbers; touch /data/ready; exec sleep 3600
      startupProbe:
        exec: {command: [/busybox, test, -e, /data/ready]}
        periodSeconds: 1
        timeoutSeconds: 10
        failureThreshold: 180
      volumeMounts:
        - {name: bin, mountPath: /bin}
        - {name: data, mountPath: /data}
  volumes:
    - {name: bin, emptyDir: {}}
    - {name: data, emptyDir: {}}
