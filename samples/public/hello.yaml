# A public application with a certificate from the cluster's ACME server (docs/ingress.md). Replace the host with yours.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: hello
  annotations:
    isopod.dev/scale-to-zero-after: 5m
spec:
  selector:
    matchLabels: {app: hello}
  template:
    metadata:
      labels: {app: hello}
    spec:
      containers:
      - name: hello
        image: registry.local/hello:v1
---
apiVersion: v1
kind: Service
metadata:
  name: hello
spec:
  selector: {app: hello}
  ports:
  - port: 80
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: hello
  annotations:
    kubernetes.io/tls-acme: "true"
spec:
  tls:
  - hosts: [hello.example.com]
    secretName: hello-tls
  rules:
  - host: hello.example.com
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service: {name: hello, port: {number: 80}}
