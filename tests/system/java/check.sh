#!/usr/bin/env bash
# With each kubeconfig, the Java client fabric8 copies files and ends an exec, and Spark runs a job in cluster mode.
#   check.sh NODE IMPORT KUBECONFIG...
# IMPORT is a shell command that gives NODE the image archive on its standard input. The users must be administrators.
set -euo pipefail
node=${1:?usage: check.sh NODE IMPORT KUBECONFIG...} import=${2:?} configs=("${3:?}" "${@:4}")
here=$(dirname "$(realpath "$0")")
repo=$here/../../..
. "$here/../machines/assert.sh"
. "$repo/deploy/images/archive.sh"
. "$repo/deploy/images/programs.sh"
spark=$("$repo/tests/harness/reference/fetch.sh" spark)
spark=${spark%/bin} jdk=$(dirname "$(dirname "$(realpath "$(command -v javac)")")")
work=$(mktemp -d)
out=$work poll=1
trap 'rm -rf "$work"' EXIT

# The lints "path" and "classfile" are about Spark's libraries.
compile() {
    javac -Xlint:all,-path,-classfile -Werror -proc:none -cp "$spark/jars/*" -d "$work/classes" "$here/Checks.java"
    "$jdk/bin/jar" --create --file "$work/checks.jar" -C "$work/classes" .
}

build_image() {
    local root=$work/root applet
    mkdir -p "$root"/{etc,opt/spark/jars,tmp,usr/bin}
    "$jdk/bin/jlink" --output "$root/opt/java" --add-modules \
        java.se,jdk.crypto.ec,jdk.httpserver,jdk.incubator.vector,jdk.management,jdk.net,jdk.security.auth,jdk.unsupported
    add_libraries "$root" "$jdk"/lib/{server/libjvm,libzip}.so
    install_program bash "$root" /bin
    install_program busybox "$root" /bin
    for applet in $(busybox --list); do [ -e "$root/bin/$applet" ] || ln -s busybox "$root/bin/$applet"; done
    ln -s /bin/env "$root/usr/bin/"
    echo root:x:0:0:root:/tmp:/bin/sh > "$root/etc/passwd"
    cp -r "$spark/bin" "$work/checks.jar" "$here/entrypoint.sh" "$root/opt/spark/"
    cp "$spark"/jars/*.jar "$root/opt/spark/jars/"
    archive spark:1 "$root" '["/opt/spark/entrypoint.sh"]'
    rm -r "$root" "$work/archive"
}

k() { kubectl --namespace java "$@"; }

# Without the host's proxies and Java options.
client() {
    env -i PATH="$PATH" HOME="$work" KUBECONFIG="$KUBECONFIG" JAVA_HOME="$jdk" SPARK_HOME="$spark" SPARK_LOCAL_IP=127.0.0.1 \
        timeout 600 "$@" 2> "$work/log" || { tail -n 30 "$work/log" >&2; return 1; }
}

files_and_sessions_work() {
    k run box --image keelson.local/web:1 > /dev/null
    k wait --for condition=Ready pod/box --timeout 120s > /dev/null
    equals "$(printf '%s\n' {10,300000}' bytes: uploaded true, same true' 'echo: hello' 'closed with 1000')" \
        client "$jdk/bin/java" -Djava.io.tmpdir="$work" -cp "$work/checks.jar:$spark/jars/*" Checks java box
    k delete pod box > /dev/null
    say "fabric8 copies files and closes an exec"
}

spark_runs_a_job() {
    local server
    server=$(kubectl config view --minify -o jsonpath='{.clusters[0].cluster.server}')
    k create serviceaccount spark > /dev/null
    k create rolebinding spark --clusterrole edit --serviceaccount java:spark > /dev/null
    printf 'spark.%s\n' ui.enabled=false {driver,executor}.memory=512m executor.instances=1 \
        kubernetes.{namespace=java,container.image=keelson.local/spark:1,driver.pod.name=pi} \
        kubernetes.{{driver,executor}.request.cores=100m,authenticate.driver.serviceAccountName=spark} \
        "kubernetes.node.selector.kubernetes.io/hostname=$node" > "$work/spark.conf"
    # spark-submit's exit status does not tell whether the job has succeeded.
    client "$spark/bin/spark-submit" --master "k8s://$server" --deploy-mode cluster --properties-file "$work/spark.conf" \
        --name pi --class "Checks\$Pi" local:///opt/spark/checks.jar || true
    shows 'Pi is roughly 3.14' k logs pi
    until_true 60 "Spark's job succeeds" equals Succeeded k get pod pi -o jsonpath='{.status.phase}'
    k delete pod pi > /dev/null
    until_true 120 "its objects go with the driver" \
        equals configmap/kube-root-ca.crt k get pods,services,configmaps,secrets -o name
}

compile
build_image
bash -c "$import" < "$work/spark.tar" > /dev/null
for KUBECONFIG in "${configs[@]}"; do
    export KUBECONFIG
    say "with ${KUBECONFIG##*/}"
    kubectl create namespace java > /dev/null
    k wait --for create serviceaccount/default --timeout 120s > /dev/null
    files_and_sessions_work
    spark_runs_a_job
    kubectl delete namespace java --timeout 120s > /dev/null
done
