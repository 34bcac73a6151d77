apiVersion: kubeadm.keelson.io/v1alpha1
kind: RegistryConfiguration
registries: {docker.io: {username: own, password: own}, own.example: {plainHTTP: true}}
