//! Lets a released method take either the live settings or their frozen form.
//!
//! kubeadm's `compat` wraps functions, but it cannot add a method to a type of a lower crate.

use std::borrow::Cow;
use std::ops::Deref;

use super::cluster::Cluster;
use super::settings::Settings;

/// A value that can be read as a `T`.
pub trait View<T: Clone> {
    fn view(&self) -> Cow<'_, T>;
}

impl View<Self> for Settings {
    fn view(&self) -> Cow<'_, Self> {
        Cow::Borrowed(self)
    }
}

impl View<Self> for Cluster {
    fn view(&self) -> Cow<'_, Self> {
        Cow::Borrowed(self)
    }
}

/// A generic argument is not coerced, as `&Arc<Settings>` is to `&Settings`.
impl<T: Clone, P: Deref<Target: View<T>>> View<T> for P {
    fn view(&self) -> Cow<'_, T> {
        (**self).view()
    }
}
