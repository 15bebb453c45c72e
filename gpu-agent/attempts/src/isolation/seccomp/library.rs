//! The calls of libseccomp, which knows the system calls of each architecture. Podman depends on
//! it. It is loaded at run time, so that a node without containers does not need it.

use std::ffi::{CString, c_char, c_int, c_uint, c_void};
use std::io::{self, Read, Seek};
use std::os::fd::AsRawFd;

use libloading::Library;
use specs::codec::Blob;

use crate::system::program;

/// libseccomp returns this number for a name that it does not know.
const UNKNOWN_CALL: c_int = -1;

pub(super) struct Libseccomp {
    init: unsafe extern "C" fn(u32) -> *mut c_void,
    release: unsafe extern "C" fn(*mut c_void),
    resolve_architecture: unsafe extern "C" fn(*const c_char) -> u32,
    add_architecture: unsafe extern "C" fn(*mut c_void, u32) -> c_int,
    resolve_call: unsafe extern "C" fn(*const c_char) -> c_int,
    add_rule: unsafe extern "C" fn(*mut c_void, u32, c_int, c_uint, *const Comparison) -> c_int,
    export: unsafe extern "C" fn(*mut c_void, c_int) -> c_int,
    _library: Library,
}

/// A condition on an argument of a system call, with the layout of `struct scmp_arg_cmp`.
#[derive(serde::Deserialize)]
#[serde(rename_all = "camelCase")]
#[repr(C)]
pub(super) struct Comparison {
    pub(super) index: c_uint,
    op: Operator,
    value: u64,
    #[serde(default)]
    value_two: u64,
}

#[derive(serde::Deserialize)]
#[repr(C)]
enum Operator {
    #[serde(rename = "SCMP_CMP_NE")]
    NotEqual = 1,
    #[serde(rename = "SCMP_CMP_LT")]
    Less = 2,
    #[serde(rename = "SCMP_CMP_LE")]
    AtMost = 3,
    #[serde(rename = "SCMP_CMP_EQ")]
    Equal = 4,
    #[serde(rename = "SCMP_CMP_GE")]
    AtLeast = 5,
    #[serde(rename = "SCMP_CMP_GT")]
    Greater = 6,
    #[serde(rename = "SCMP_CMP_MASKED_EQ")]
    MaskedEqual = 7,
}

/// Collects the rules of one filter. An action is one of the kernel's `SECCOMP_RET_` values.
pub(super) struct FilterBuilder<'a> {
    library: &'a Libseccomp,
    /// Invariant: it is valid until the drop.
    context: *mut c_void,
    default_action: u32,
}

impl Libseccomp {
    pub(super) const FILE: &str = "libseccomp.so.2";

    pub(super) fn load() -> Result<Self, libloading::Error> {
        // SAFETY: the fields have the types of `seccomp.h`, and the library lives as long as they do.
        unsafe {
            let library = Library::new(Self::FILE)?;
            Ok(Self {
                init: *library.get("seccomp_init")?,
                release: *library.get("seccomp_release")?,
                resolve_architecture: *library.get("seccomp_arch_resolve_name")?,
                add_architecture: *library.get("seccomp_arch_add")?,
                resolve_call: *library.get("seccomp_syscall_resolve_name")?,
                add_rule: *library.get("seccomp_rule_add_array")?,
                export: *library.get("seccomp_export_bpf")?,
                _library: library,
            })
        }
    }

    /// Begins a filter for the machine's own architecture.
    pub(super) fn builder(&self, default_action: u32) -> io::Result<FilterBuilder<'_>> {
        // SAFETY: the call accepts any number.
        let context = unsafe { (self.init)(default_action) };
        if context.is_null() {
            return Err(io::Error::other("libseccomp refuses its default action"));
        }
        Ok(FilterBuilder { library: self, context, default_action })
    }
}

impl FilterBuilder<'_> {
    /// Takes a name such as `SCMP_ARCH_X86`. Only later rules apply to the architecture.
    pub(super) fn add_architecture(&mut self, name: &str) -> io::Result<()> {
        let short = CString::new(name.trim_start_matches("SCMP_ARCH_").to_lowercase())?;
        // SAFETY: the context and the string are valid.
        let code = unsafe {
            let token = (self.library.resolve_architecture)(short.as_ptr());
            (self.library.add_architecture)(self.context, token)
        };
        match check(code, name) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            other => other,
        }
    }

    /// A call that is newer than the library keeps the default action, as it does under Podman.
    pub(super) fn add_rule(
        &mut self,
        name: &str,
        action: u32,
        conditions: &[Comparison],
    ) -> io::Result<()> {
        let c_name = CString::new(name)?;
        // SAFETY: the string is valid.
        let call = unsafe { (self.library.resolve_call)(c_name.as_ptr()) };
        if call == UNKNOWN_CALL || action == self.default_action {
            return Ok(());
        }
        let count = c_uint::try_from(conditions.len()).map_err(io::Error::other)?;
        let add_rule = self.library.add_rule;
        // SAFETY: the context is valid, and the array has `count` elements.
        check(unsafe { add_rule(self.context, action, call, count, conditions.as_ptr()) }, name)
    }

    pub(super) fn finish(self) -> io::Result<Blob> {
        let mut file = program::memory_file()?;
        // SAFETY: the context and the descriptor are valid.
        check(unsafe { (self.library.export)(self.context, file.as_raw_fd()) }, "the filter")?;
        let mut bytes = Vec::new();
        file.rewind()?;
        file.read_to_end(&mut bytes)?;
        Ok(Blob(bytes))
    }
}

impl Drop for FilterBuilder<'_> {
    fn drop(&mut self) {
        // SAFETY: the context is valid, and is not used again.
        unsafe { (self.library.release)(self.context) };
    }
}

fn check(code: c_int, subject: &str) -> io::Result<()> {
    if code >= 0 {
        return Ok(());
    }
    let error = io::Error::from_raw_os_error(-code);
    Err(io::Error::new(error.kind(), format!("libseccomp refuses {subject}: {error}")))
}
