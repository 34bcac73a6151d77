# shellcheck shell=bash
# Describes keys, certificates and kubeconfigs in lines that can be compared; sourced, not run. It works in the current
# directory, where authorities.pem has the trusted CAs.

# Prints the subject, the kinds of key and signature, and one line for each value of an extension.
describe_text() {
    sed -E 's/^ +//; s/ +$//' | awk '
        /^(Issuer|Subject|Version|Public Key Algorithm|Public-Key|Signature Algorithm):/ { print; next }
        /^X509v3 [A-Z]/ { name = $0; getline; if (name ~ /Identifier/) $0 = "present"
            count = split($0, values, ", "); for (i = 1; i <= count; i++) print name, values[i] }'
}

# describe_pem FILE
describe_pem() {
    local label end
    label=$(sed -n 's/^-----BEGIN \(.*\)-----$/\1/p' "$1")
    echo "label $label"
    case $label in
        CERTIFICATE)
            # Go sorts several groups into one set.
            openssl x509 -in "$1" -noout -text -nameopt sep_comma_plus_space | sed 's/ + /, /g' | describe_text
            end=$(openssl x509 -in "$1" -noout -enddate)
            echo "ends in $((($(date -d "${end#*=}" +%s) - EPOCHSECONDS + 43200) / 86400)) days"
            openssl verify -x509_strict -CAfile authorities.pem "$1" &> /dev/null && echo valid || echo invalid
            ;;
        'CERTIFICATE REQUEST') openssl req -in "$1" -noout -text | describe_text ;;
        'PUBLIC KEY') openssl pkey -pubin -in "$1" -noout -text | sed -n 1p ;;
        *) openssl pkey -in "$1" -noout -text | sed -n 1p ;;
    esac
}

# describe_kubeconfig FILE: its layout, and what it embeds.
describe_kubeconfig() {
    local field data
    sed -E '/^$/d; s/-data: [A-Za-z0-9].*/-data: DATA/' "$1" | paste -sd '|'
    sed -En 's/^ *(.*-data): ([A-Za-z0-9].*)/\1 \2/p' "$1" | while read -r field data; do
        base64 -d <<< "$data" > embedded.pem
        describe_pem embedded.pem | sed "s/^/$field /"
    done
}

# Prints the lines that only one of the sorted files upstream.txt and ours.txt has.
print_differences() {
    comm -23 upstream.txt ours.txt | sed 's/^/upstream /'
    comm -13 upstream.txt ours.txt | sed 's/^/ours /'
}

# judge PATTERNS: each line of found.txt must match a pattern, and each pattern a line.
judge() {
    local pattern status=0
    grep -v '^#' "$1" > patterns.txt
    ! grep -vExf patterns.txt found.txt || status=1
    while read -r pattern; do
        grep -qEx "$pattern" found.txt || { echo "no longer differs: $pattern"; status=1; }
    done < patterns.txt
    return $status
}
