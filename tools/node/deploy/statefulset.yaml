# The tests run this command line, but no real Kubernetes has run this file. It needs Kubernetes 1.28 or later, an image
# of your own with seawall-node, and: kubectl create secret generic seawall --from-file=secret
apiVersion: v1
kind: Service
metadata:
  name: seawall
spec:
  clusterIP: None
  # The members must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {app: seawall}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: seawall
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: seawall}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: seawall
spec:
  serviceName: seawall
  # To grow, run `etcdctl member add` with the next pod's address, and then raise this by one.
  replicas: 3
  ordinals: {start: 1}
  # A cluster begins only when all members run.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: seawall}
  template:
    metadata:
      labels: {app: seawall}
    spec:
      securityContext: {runAsUser: 65534, fsGroup: 65534}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: seawall}
      containers:
        - name: node
          image: seawall-node
          command: [seawall-node, serve]
          args:
            - --intent=auto
            - --id=$(ID)
            - --members=seawall-1.seawall:2380,seawall-2.seawall:2380,seawall-3.seawall:2380
            - --dir=/var/lib/seawall-node
            - --secret-file=/etc/seawall-node/secret
            - --listen-client=0.0.0.0:2379
            - --listen-peer=0.0.0.0:2380
          # A rolling update stops the next member only when the restarted one serves reads.
          readinessProbe:
            httpGet: {path: /readyz, port: 2379}
            periodSeconds: 5
            timeoutSeconds: 5
          env:
            - name: ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
          volumeMounts:
            - {name: data, mountPath: /var/lib/seawall-node}
            - {name: secret, mountPath: /etc/seawall-node, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: seawall}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 8Gi}
