# shellcheck shell=bash disable=SC2154
# What the scripts that compile Keelson share; sourced, not run. Expects: repo.

# Prints the name of each program under addons/, which is also its crate's name.
addon_programs() { grep -h -m 1 '^name = ' "$repo"/addons/*/Cargo.toml | cut -d'"' -f2; }

# In a git tree, exports the commit and date that the programs report as their version.
name_the_build() {
    git rev-parse HEAD > /dev/null 2>&1 || return 0
    KEELSON_GIT_COMMIT=$(git rev-parse HEAD)
    KEELSON_GIT_TREE_STATE=$([ -z "$(git status --porcelain)" ] && echo clean || echo dirty)
    KEELSON_BUILD_DATE=$(TZ=UTC git log -1 --date=format-local:%Y-%m-%dT%H:%M:%SZ --format=%cd)
    export KEELSON_GIT_COMMIT KEELSON_GIT_TREE_STATE KEELSON_BUILD_DATE
}
