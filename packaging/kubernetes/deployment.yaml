# A service that elects its own leader with the Lease `worker`, as client-go and controller-runtime do. The leader's
# writes go through the gate with the number of its term. See docs/kubernetes.md.
#
# Change the two images, the command, the Lease's name, and the address of the gate. Then:
# kubectl -n NAMESPACE apply -f deployment.yaml

# The right to create can't be limited to one name. With the Lease made here, the service doesn't need that right.
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata: { name: worker }
---
apiVersion: v1
kind: ServiceAccount
metadata: { name: worker }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: worker }
rules:
  # For the service's own election.
  - { apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [worker], verbs: [get, update] }
  # For `hold --follow`.
  - { apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [worker], verbs: [get, list, watch] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: worker }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: worker }
subjects: [{ kind: ServiceAccount, name: worker }]
---
# Last, so that its first pods find their rights.
apiVersion: apps/v1
kind: Deployment
metadata: { name: worker }
spec:
  replicas: 2
  selector:
    matchLabels: { app: worker }
  template:
    metadata:
      labels: { app: worker }
    spec:
      serviceAccountName: worker
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      initContainers:
        # The program is statically linked, so it runs in every image.
        - name: fencegate
          image: fencegate:0.12.0
          command: [cp, /usr/local/bin/fencegate, /fencegate/]
          volumeMounts: [{ name: fencegate, mountPath: /fencegate }]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
      containers:
        - name: worker
          image: registry.example/worker:1
          command:
            - /fencegate/fencegate
            - hold
            - --follow=kubernetes:///worker
            # controller-runtime calls itself HOSTNAME_UUID. The pattern must match no other pod.
            - --identity=$(POD_NAME)_*
            # The service alone gets TERM, and stops its own processes. A start script must `exec` it.
            - --signals=command
            - --via=STORE=http://fencegate:8080
            - --
          # Your own command. It finds the store at $STORE.
          args: [/app/worker]
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
          volumeMounts: [{ name: fencegate, mountPath: /fencegate, readOnly: true }]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
      volumes: [{ name: fencegate, emptyDir: {} }]
