# A job that runs under the Lease `nightly`. Its writes go through the gate with the Lease's number, so the gate
# refuses what an earlier run still writes. See docs/kubernetes.md.
#
# Change the two images, and in the ConfigMap the command and the address of the gate.
# Then: kubectl -n NAMESPACE apply -f cronjob.yaml
apiVersion: batch/v1
kind: CronJob
metadata: { name: nightly }
spec:
  schedule: "0 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A failed run may be half done. Raise this only if your job can be repeated.
      backoffLimit: 0
      template:
        spec:
          serviceAccountName: nightly
          restartPolicy: Never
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
            - name: job
              image: registry.example/nightly:1
              command: [/fencegate/fencegate, hold, -f, /app/nightly.yaml]
              volumeMounts:
                - { name: fencegate, mountPath: /fencegate, readOnly: true }
                # The command runs in the folder of this file, so put the file into your image's working folder.
                - { name: job, mountPath: /app/nightly.yaml, subPath: nightly.yaml, readOnly: true }
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
          volumes:
            - { name: fencegate, emptyDir: {} }
            - { name: job, configMap: { name: nightly } }
---
# The job's file: see docs/job-file.md. With its defaults, a run fails unless the gate has checked its writes, and they
# have arrived. The job outlasts 25 s without the API server, and after a crash the next run waits for up to 60 s.
apiVersion: v1
kind: ConfigMap
metadata: { name: nightly }
data:
  nightly.yaml: |
    lock: kubernetes:///nightly
    via: { STORE: "http://fencegate:8080" }
    # A job that hangs would keep all later runs out. Choose well above your longest run.
    at_most: 1h
    # Your own command. It finds the store at $STORE.
    command: [/app/nightly]
---
# The right to create can't be limited to one name. With the Lease made here, the job doesn't need that right.
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata: { name: nightly }
---
apiVersion: v1
kind: ServiceAccount
metadata: { name: nightly }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: nightly }
rules:
  - { apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [nightly], verbs: [get, update] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: nightly }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: nightly }
subjects: [{ kind: ServiceAccount, name: nightly }]
