//! The acceptor side of Kerberos, through the system's GSSAPI library (RFC 2744).
//!
//! The library is loaded at run time, so builds need neither it nor its headers. Its calls read the keytab and write a
//! replay cache, so they may block. No handle outlives a call: a context is passed between calls in its exported form.

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::ptr::{null, null_mut};

use libloading::Library;

const LIBRARY: &str = "libgssapi_krb5.so.2";

/// 1.2.840.113554.1.2.2, the Kerberos mechanism.
const KERBEROS: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02";
/// 1.2.840.113554.1.2.2.1, the name type of a Kerberos principal.
const PRINCIPAL_NAME: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02\x01";
const GSS_C_ACCEPT: c_int = 2;
const GSS_C_INDEFINITE: u32 = u32::MAX;
const GSS_C_GSS_CODE: c_int = 1;
const GSS_C_MECH_CODE: c_int = 2;
/// The bits of a major status that report an error. The others report a token that is out of sequence.
const ERROR_BITS: u32 = 0xffff_0000;

/// `gss_name_t`, `gss_cred_id_t` or `gss_ctx_id_t`.
type Handle = *mut c_void;

/// `gss_buffer_desc`.
#[repr(C)]
struct Buffer {
    length: usize,
    value: *const u8,
}

/// `gss_OID_desc`.
#[repr(C)]
struct Oid {
    length: u32,
    elements: *const u8,
}

/// `gss_OID_set_desc`.
#[repr(C)]
struct OidSet {
    count: usize,
    elements: *const Oid,
}

/// `gss_key_value_element_desc`.
#[repr(C)]
struct Setting {
    key: *const c_char,
    value: *const c_char,
}

/// `gss_key_value_set_desc`.
#[repr(C)]
struct Settings {
    count: u32,
    elements: *const Setting,
}

/// Declares the library's functions. Each also takes the minor status first, and returns the major status.
macro_rules! functions {
    ($($name:ident($($parameter:ty),*);)*) => {
        struct Functions {
            $($name: unsafe extern "C" fn(*mut u32, $($parameter),*) -> u32,)*
            /// Keeps the functions loaded.
            _library: Library,
        }

        impl Functions {
            fn load() -> Result<Self, libloading::Error> {
                // SAFETY: the initializers of MIT Kerberos have no preconditions.
                let library = unsafe { Library::new(LIBRARY) }?;
                Ok(Self {
                    // SAFETY: the type is the function's in gssapi.h or gssapi_ext.h, and the library stays loaded.
                    $($name: *unsafe { library.get(stringify!($name)) }?,)*
                    _library: library,
                })
            }
        }
    };
}

functions! {
    gss_import_name(*const Buffer, *const Oid, *mut Handle);
    gss_display_name(Handle, *mut Buffer, *mut *const Oid);
    gss_acquire_cred_from(Handle, u32, *const OidSet, c_int, *const Settings, *mut Handle, *mut *const OidSet, *mut u32);
    gss_accept_sec_context(
        *mut Handle, Handle, *const Buffer, *const c_void, *mut Handle, *mut *const Oid, *mut Buffer, *mut u32, *mut u32,
        *mut Handle
    );
    gss_wrap(Handle, c_int, u32, *const Buffer, *mut c_int, *mut Buffer);
    gss_unwrap(Handle, *const Buffer, *mut Buffer, *mut c_int, *mut u32);
    gss_export_sec_context(*mut Handle, *mut Buffer);
    gss_import_sec_context(*const Buffer, *mut Handle);
    gss_display_status(u32, c_int, *const Oid, *mut u32, *mut Buffer);
    gss_release_buffer(*mut Buffer);
    gss_release_name(*mut Handle);
    gss_release_cred(*mut Handle);
    gss_delete_sec_context(*mut Handle, *mut Buffer);
}

impl Buffer {
    /// Describes an input. The bytes must outlive the call.
    fn of(bytes: &[u8]) -> Self {
        Self { length: bytes.len(), value: bytes.as_ptr() }
    }
}

impl Oid {
    fn of(bytes: &'static [u8]) -> Self {
        Self { length: bytes.len() as u32, elements: bytes.as_ptr() }
    }
}

/// An output buffer, which the library allocates.
struct Output<'a>(&'a Functions, Buffer);

impl<'a> Output<'a> {
    fn new(functions: &'a Functions) -> Self {
        Self(functions, Buffer { length: 0, value: null() })
    }

    fn bytes(&self) -> &[u8] {
        if self.1.value.is_null() {
            return &[];
        }
        // SAFETY: the library has set both fields, and the memory is released only on drop.
        unsafe { std::slice::from_raw_parts(self.1.value, self.1.length) }
    }
}

impl Drop for Output<'_> {
    fn drop(&mut self) {
        // SAFETY: the buffer is empty or the library's.
        unsafe { (self.0.gss_release_buffer)(&mut 0, &mut self.1) };
    }
}

#[derive(Clone, Copy)]
enum Kind {
    Name,
    Credential,
    Context,
}

/// A handle that is null until the library sets it, and is released on drop.
struct Owned<'a> {
    functions: &'a Functions,
    kind: Kind,
    handle: Handle,
}

impl Drop for Owned<'_> {
    fn drop(&mut self) {
        if self.handle.is_null() {
            return;
        }
        // SAFETY: the handle is a live one of this kind, and is not used again.
        unsafe {
            match self.kind {
                Kind::Name => (self.functions.gss_release_name)(&mut 0, &mut self.handle),
                Kind::Credential => (self.functions.gss_release_cred)(&mut 0, &mut self.handle),
                Kind::Context => (self.functions.gss_delete_sec_context)(&mut 0, &mut self.handle, null_mut()),
            }
        };
    }
}

/// The result of a valid ticket.
pub(crate) struct Accepted {
    /// The client, such as `alice@EXAMPLE.COM`.
    pub(crate) principal: String,
    /// The token that authenticates the service. Empty unless the client asked for it.
    pub(crate) reply: Vec<u8>,
    /// The message that was passed to [`Acceptor::accept`], signed but not encrypted.
    pub(crate) wrapped: Vec<u8>,
    /// The exported context. It contains the session key.
    pub(crate) context: Vec<u8>,
}

/// Accepts the tickets for one service principal.
pub(crate) struct Acceptor {
    functions: Functions,
    principal: String,
    keytab: Option<CString>,
}

impl Acceptor {
    /// Loads the library, and checks that the keytab has a key for `principal`. `None` is the system's keytab.
    pub(crate) fn new(principal: &str, keytab: Option<&str>) -> Result<Self, String> {
        let functions = Functions::load().map_err(|error| {
            let cause = std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string);
            format!("cannot load MIT Kerberos (package libgssapi-krb5-2 or krb5-libs): {cause}")
        })?;
        let keytab = keytab.map(|path| CString::new(format!("FILE:{path}"))).transpose();
        let acceptor =
            Self { functions, principal: principal.to_owned(), keytab: keytab.map_err(|it| it.to_string())? };
        acceptor.credential()?;
        Ok(acceptor)
    }

    /// Verifies a client's initial token, and wraps `message` for that client.
    pub(crate) fn accept(&self, token: &[u8], message: &[u8]) -> Result<Accepted, String> {
        let functions = &self.functions;
        let credential = self.credential()?;
        let mut context = self.handle(Kind::Context);
        let mut client = self.handle(Kind::Name);
        let mut reply = Output::new(functions);
        // Kerberos needs one token, so a request for another is a failure too.
        // SAFETY: the credential is live, the token outlives the call, and each output is valid or null where optional.
        self.call(u32::MAX, |minor| unsafe {
            (functions.gss_accept_sec_context)(
                minor,
                &mut context.handle,
                credential.handle,
                &Buffer::of(token),
                null(),
                &mut client.handle,
                null_mut(),
                &mut reply.1,
                null_mut(),
                null_mut(),
                null_mut(),
            )
        })?;

        let mut name = Output::new(functions);
        // SAFETY: the name is live, and its type is an optional output.
        self.call(ERROR_BITS, |minor| unsafe {
            (functions.gss_display_name)(minor, client.handle, &mut name.1, null_mut())
        })?;
        let principal = String::from_utf8(name.bytes().to_vec()).map_err(|_| "the principal is not UTF-8")?;

        let mut wrapped = Output::new(functions);
        // SAFETY: the context is established, and the message outlives the call.
        self.call(ERROR_BITS, |minor| unsafe {
            (functions.gss_wrap)(minor, context.handle, 0, 0, &Buffer::of(message), null_mut(), &mut wrapped.1)
        })?;

        let mut exported = Output::new(functions);
        // SAFETY: the context is established. On success, the library releases it and resets the handle.
        self.call(ERROR_BITS, |minor| unsafe {
            (functions.gss_export_sec_context)(minor, &mut context.handle, &mut exported.1)
        })?;
        let [reply, wrapped, context] = [reply, wrapped, exported].map(|output| output.bytes().to_vec());
        Ok(Accepted { principal, reply, wrapped, context })
    }

    /// Verifies a client's wrap token and returns its message. `exported` is from [`Accepted::context`].
    pub(crate) fn unwrap_token(&self, exported: &[u8], token: &[u8]) -> Result<Vec<u8>, String> {
        let functions = &self.functions;
        let mut context = self.handle(Kind::Context);
        // SAFETY: the bytes outlive the call.
        self.call(ERROR_BITS, |minor| unsafe {
            (functions.gss_import_sec_context)(minor, &Buffer::of(exported), &mut context.handle)
        })?;

        // The sequence is not checked: gokrb5 always sends the number 0, and a context receives only this token.
        let mut message = Output::new(functions);
        // SAFETY: the context is established, the token outlives the call, and the last two outputs are optional.
        self.call(ERROR_BITS, |minor| unsafe {
            (functions.gss_unwrap)(minor, context.handle, &Buffer::of(token), &mut message.1, null_mut(), null_mut())
        })?;
        Ok(message.bytes().to_vec())
    }

    /// Opens the keytab. Each login does, so new keys need no restart.
    fn credential(&self) -> Result<Owned<'_>, String> {
        let functions = &self.functions;
        let mut name = self.handle(Kind::Name);
        let text = Buffer::of(self.principal.as_bytes());
        // SAFETY: the text and the identifier outlive the call.
        self.call(ERROR_BITS, |minor| unsafe {
            (functions.gss_import_name)(minor, &text, &Oid::of(PRINCIPAL_NAME), &mut name.handle)
        })?;

        let mechanism = Oid::of(KERBEROS);
        let mechanisms = OidSet { count: 1, elements: &mechanism };
        let keytab = Setting { key: c"keytab".as_ptr(), value: self.keytab.as_deref().map_or(null(), CStr::as_ptr) };
        let settings = Settings { count: 1, elements: &keytab };
        let settings = if self.keytab.is_some() { &raw const settings } else { null() };
        let mut credential = self.handle(Kind::Credential);
        // SAFETY: the name is live, all inputs outlive the call, and the settings and last two outputs are optional.
        self.call(ERROR_BITS, |minor| unsafe {
            (functions.gss_acquire_cred_from)(
                minor,
                name.handle,
                GSS_C_INDEFINITE,
                &mechanisms,
                GSS_C_ACCEPT,
                settings,
                &mut credential.handle,
                null_mut(),
                null_mut(),
            )
        })?;
        Ok(credential)
    }

    fn handle(&self, kind: Kind) -> Owned<'_> {
        Owned { functions: &self.functions, kind, handle: null_mut() }
    }

    /// Runs a function of the library. If its major status has any of `failure_bits`, returns the library's message.
    fn call(&self, failure_bits: u32, function: impl FnOnce(*mut u32) -> u32) -> Result<(), String> {
        let mut minor = 0;
        let major = function(&mut minor);
        if major & failure_bits == 0 {
            return Ok(());
        }

        let describe = |status, kind| {
            let mut text = Output::new(&self.functions);
            // SAFETY: the mechanism is optional, and the outputs are valid. A failure leaves the text empty.
            unsafe { (self.functions.gss_display_status)(&mut 0, status, kind, null(), &mut 0, &mut text.1) };
            String::from_utf8_lossy(text.bytes()).into_owned()
        };
        // The minor status is more specific, but can be a translated zero.
        match describe(minor, GSS_C_MECH_CODE) {
            text if minor != 0 && !text.is_empty() && text != "Success" => Err(text),
            _ => Err(describe(major, GSS_C_GSS_CODE)),
        }
    }
}
