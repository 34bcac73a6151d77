#!/bin/bash
# Starts a Spark driver or executor from the arguments and variables that Spark gives their pods.
set -euo pipefail
export JAVA_HOME=/opt/java SPARK_HOME=/opt/spark
[ "$1" != driver ] ||
    exec $SPARK_HOME/bin/spark-submit --deploy-mode client --conf "spark.driver.bindAddress=$SPARK_DRIVER_BIND_ADDRESS" "${@:2}"
options=()
for name in $(printf '%s\n' "${!SPARK_JAVA_OPT_@}" | sort -t _ -k 4 -n); do options+=("${!name}"); done
exec $JAVA_HOME/bin/java "${options[@]}" "-Xmx$SPARK_EXECUTOR_MEMORY" -cp "$SPARK_HOME/jars/*" \
    org.apache.spark.scheduler.cluster.k8s.KubernetesExecutorBackend --driver-url "$SPARK_DRIVER_URL" \
    --app-id "$SPARK_APPLICATION_ID" --executor-id "$SPARK_EXECUTOR_ID" --cores "$SPARK_EXECUTOR_CORES" \
    --resourceProfileId "$SPARK_RESOURCE_PROFILE_ID" --hostname "$SPARK_EXECUTOR_POD_IP" --podName "$SPARK_EXECUTOR_POD_NAME"
