apiVersion: v1
kind: Namespace
metadata:
  name: wordcount
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: texts
  namespace: wordcount
data:
  first: an isopod has fourteen legs
  second: and rolls into a ball
---
apiVersion: v1
kind: Pod
metadata:
  name: wordcount
  namespace: wordcount
spec:
  restartPolicy: Never
  containers:
    - name: wordcount
      image: registry.local/wordcount:v1
      args: [/texts]
      volumeMounts:
        - name: texts
          mountPath: /texts
      resources:
        limits:
          memory: 64Mi
  volumes:
    - name: texts
      configMap:
        name: texts
