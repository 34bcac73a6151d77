#!/usr/bin/env bash
# Runs OpenSearch on port 9200 of a test host from tests/harness/isolated.sh. OPENSEARCH names its conda environment.
set -euo pipefail
home=/run/opensearch
mkdir -p $home/{java,tmp,plugins}
mount --bind "$OPENSEARCH" $home/java
cp -r "$OPENSEARCH/libexec/opensearch/." $home
# It does not run as root.
chown -R nobody $home/{tmp,logs,config}
chown nobody $home
cd $home
export OPENSEARCH_JAVA_HOME=$home/java/lib/jvm OPENSEARCH_TMPDIR=$home/tmp
export OPENSEARCH_JAVA_OPTS='-Xms384m -Xmx384m -XX:TieredStopAtLevel=1'
exec setpriv --reuid nobody --regid nogroup --clear-groups bin/opensearch -E discovery.type=single-node \
    -E network.host=127.0.0.1 -E cluster.routing.allocation.disk.threshold_enabled=false
