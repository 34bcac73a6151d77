//! kubeadm: the binary.

pub(crate) fn main() -> std::process::ExitCode {
    kubeadm::cli::run(keelson_base::fatal::require_flags(kubeadm::cli::parse()))
}
