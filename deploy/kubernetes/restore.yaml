# A patch for the StatefulSet of vaultdb.yaml, which starts its empty pods from an archive. docs/operate/kubernetes.md has the steps.
spec:
  replicas: 3
  template:
    spec:
      containers:
        - name: vaultdb
          envFrom:
            - secretRef: {name: vaultdb-s3}
          env:
            - {name: VAULTDB_RESTORE_FROM, value: "s3://bucket/prefix"}
            # If the archive is not encrypted, delete this line and all below.
            - {name: VAULTDB_RESTORE_IDENTITY, value: /etc/vaultdb-restore/backup.key}
          volumeMounts:
            - {name: restore, mountPath: /etc/vaultdb-restore, readOnly: true}
      volumes:
        - name: restore
          secret: {secretName: vaultdb-restore, defaultMode: 0440}
