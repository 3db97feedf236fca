# The client fails in the first attempt. In the second, it requests the server's host name.
apiVersion: jobset.x-k8s.io/v1alpha2
kind: JobSet
metadata: {name: pair}
spec:
  suspend: true
  failurePolicy: {maxRestarts: 1}
  successPolicy:
    operator: All
    targetReplicatedJobs: [client]
  replicatedJobs:
  - name: server
    template:
      spec:
        template:
          spec:
            terminationGracePeriodSeconds: 1
            containers:
            - {name: server, image: "busybox:test", command: [/busybox, httpd, -f, -p, "8080", -h, /etc]}
  - name: client
    template:
      spec:
        backoffLimit: 0
        template:
          spec:
            restartPolicy: Never
            containers:
            - name: client
              image: busybox:test
              command: [/busybox, sh, -ec]
              args:
              - |
                [ "$ATTEMPT" = 1 ]
                for _ in `seq 60`; do
                  timeout 5 wget -qO- http://pair-server-0-0.pair:8080/hostname 2>&- && exit
                  sleep 1
                done
                exit 1
              env:
              - name: ATTEMPT
                valueFrom:
                  fieldRef: {fieldPath: "metadata.labels['jobset.sigs.k8s.io/restart-attempt']"}
