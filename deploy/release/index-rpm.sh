#!/usr/bin/env bash
# A step of publish.sh: writes the RPM repository's indexes to repodata.
# The lists have their hashes in their names, and earlier ones stay for clients that have the earlier repomd.xml.
. "$(dirname "$0")/site.sh"

mkdir "$work/rpm"
published '*.rpm' > "$work/rpm/list"
createrepo_c --quiet --no-database --checksum sha256 --unique-md-filenames --general-compress-type gz --revision "$signed_at" \
    --pkglist "$work/rpm/list" --outputdir "$work/rpm" "$site"
cd "$work/rpm"
sign --detach-sign repodata/repomd.xml > repodata/repomd.xml.asc
# The format needs two files at the end. Between their renames, dnf refuses the repository.
for file in repodata/*.gz repodata/repomd.xml{.asc,}; do place "$file" "$file"; done
