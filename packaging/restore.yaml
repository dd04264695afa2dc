# A patch for statefulset.yaml with which each pod stages a backup. README.md has the steps.
spec:
  template:
    spec:
      initContainers:
        - name: restore
          image: registry.example.com/holm
          # The container runs again when its pod restarts.
          args: ["restore", "/backup/harbour.backup", "--stage", "--skip-if-restored", "--config", "/etc/holm/$(POD)/holm.toml"]
          env:
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: HOLM_TOPOLOGY, value: "/etc/holm/topology/topology.toml" }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: backup, mountPath: /backup }
            - { name: data, mountPath: /var/lib/holm }
            - { name: topology, mountPath: /etc/holm/topology }
            - { name: holm-1, mountPath: /etc/holm/holm-1 }
            - { name: holm-2, mountPath: /etc/holm/holm-2 }
            - { name: holm-3, mountPath: /etc/holm/holm-3 }
      volumes:
        - { name: backup, secret: { secretName: holm-backup, defaultMode: 0440 } }
