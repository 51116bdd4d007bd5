# A claim, and two pods that share a file in it. `kubectl logs reader` shows what the writer appends.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: shared
spec:
  storageClassName: plumeria
  accessModes: [ReadWriteMany]
  resources:
    requests:
      storage: 100Mi
---
apiVersion: v1
kind: Pod
metadata:
  name: writer
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  containers:
    - name: writer
      image: docker.io/library/busybox:1.37
      command:
        - sh
        - -ec
        - |
          exec 3>/data/log
          while true; do
            echo "line $((line += 1))" >&3
            sleep 1
          done
      volumeMounts:
        - name: data
          mountPath: /data
  volumes:
    - name: data
      persistentVolumeClaim:
        claimName: shared
---
apiVersion: v1
kind: Pod
metadata:
  name: reader
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  containers:
    - name: reader
      image: docker.io/library/busybox:1.37
      command:
        - sh
        - -ec
        - |
          until [ -e /data/log ]; do sleep 1; done
          tail -n +1 -f /data/log
      volumeMounts:
        - name: data
          mountPath: /data
  volumes:
    - name: data
      persistentVolumeClaim:
        claimName: shared
        readOnly: true
