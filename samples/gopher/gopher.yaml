apiVersion: v1
kind: Namespace
metadata:
  name: gopher
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: gopher
  namespace: gopher
  labels:
    app: gopher
spec:
  replicas: 1
  selector:
    matchLabels:
      app: gopher
  template:
    metadata:
      labels:
        app: gopher
    spec:
      containers:
        - name: gopher
          image: registry.local/gopher:v1
          ports:
            - containerPort: 80
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
          resources:
            requests:
              cpu: 10m
              memory: 32Mi
            limits:
              memory: 64Mi
          readinessProbe:
            httpGet:
              path: /
              port: 80
---
apiVersion: v1
kind: Service
metadata:
  name: gopher
  namespace: gopher
spec:
  selector:
    app: gopher
  ports:
    - port: 80
