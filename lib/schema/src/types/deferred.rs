//! Definitions that are built when they are first read.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};

use super::{TypeDef, TypeRef};

type Build = Box<dyn Fn() -> TypeDef + Send + Sync>;

pub(super) struct Deferred {
    /// After a panic, the next reader builds again.
    build: AssertUnwindSafe<Build>,
    built: OnceLock<TypeDef>,
}

impl Deferred {
    pub(super) fn get(&self) -> &TypeDef {
        self.built.get_or_init(|| (self.build.0)())
    }
}

impl std::fmt::Debug for Deferred {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Deferred").field(&self.built).finish()
    }
}

impl TypeRef {
    /// A reference whose definition is built when it, or a clone, is first dereferenced. Other readers wait for that.
    pub fn deferred(build: impl Fn() -> TypeDef + Send + Sync + 'static) -> Self {
        let build: Build = Box::new(build);
        let mut stand_in = TypeDef::new("".into(), false, Vec::new());
        stand_in.deferred = Some(Box::new(Deferred {
            build: AssertUnwindSafe(build),
            built: OnceLock::new(),
        }));
        Self::Made(Arc::new(stand_in))
    }

    /// Whether dereferencing it takes no time.
    pub fn is_built(&self) -> bool {
        match self {
            Self::Table(_) => true,
            Self::Made(made) => made.deferred.as_ref().is_none_or(|one| one.built.get().is_some()),
        }
    }

    /// Builds the definition now, so that the caller chooses the thread.
    pub fn build(&self) {
        if let Self::Made(made) = self
            && let Some(deferred) = &made.deferred
        {
            deferred.get();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[test]
    fn builds_once_on_first_use() {
        static BUILDS: AtomicUsize = AtomicUsize::new(0);
        let def = TypeRef::deferred(|| {
            BUILDS.fetch_add(1, Ordering::Relaxed);
            TypeDef::new("a.v1.B".into(), true, Vec::new())
        });
        let copy = def.clone();
        assert!(!copy.is_built());
        def.build();
        assert!(copy.is_built());
        assert_eq!((def.go_name(), copy.has_kind), ("B", true));
        assert_eq!(BUILDS.load(Ordering::Relaxed), 1);
    }
}
