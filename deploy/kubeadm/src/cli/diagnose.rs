//! The flags of `kubeadm diagnose`.

use std::path::PathBuf;

use clap::Args;

use super::node::LayoutArgs;

#[derive(Args, Debug)]
pub struct DiagnoseArgs {
    /// The file to create [default: keelson-NODE-TIME.tar.gz in the current directory]
    file: Option<PathBuf>,
    #[command(flatten)]
    paths: LayoutArgs,
}

pub async fn run(args: DiagnoseArgs) -> anyhow::Result<()> {
    let settings = args.paths.node()?;
    let stamp = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
    let default = || format!("keelson-{}-{stamp}.tar.gz", settings.node.name).into();
    let path = args.file.unwrap_or_else(default);
    crate::operations::diagnose::write(&settings, &path).await?;
    println!("{}", path.display());
    Ok(())
}
