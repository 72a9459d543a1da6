apiVersion: v1
kind: Namespace
metadata:
  name: webhook
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: webhook
  namespace: webhook
spec:
  replicas: 2
  selector:
    matchLabels:
      app: webhook
  template:
    metadata:
      labels:
        app: webhook
    spec:
      containers:
        - name: webhook
          image: registry.local/webhook:v1
          ports:
            - containerPort: 8080
          resources:
            requests:
              cpu: 10m
              memory: 8Mi
            limits:
              memory: 64Mi
---
apiVersion: v1
kind: Service
metadata:
  name: webhook
  namespace: webhook
spec:
  selector:
    app: webhook
  ports:
    - port: 80
      targetPort: 8080
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: webhook
webhooks:
  - name: pods.example.com
    # Without a caBundle, the pod's node passes the request on as plain HTTP.
    clientConfig:
      service:
        namespace: webhook
        name: webhook
        port: 80
    rules:
      - operations: [CREATE]
        apiGroups: [""]
        apiVersions: [v1]
        resources: [pods]
    # Namespaces opt in, so the webhook does not guard its own pods.
    namespaceSelector:
      matchLabels:
        example.com/webhook: enabled
    admissionReviewVersions: [v1]
    sideEffects: None
