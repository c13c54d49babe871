//! UnregisterController: removes a controller's registration.

use crate::error_code::ErrorCode;

request!(UnregisterController: UnregisterControllerRequest => UnregisterControllerResponse<'r>);

message! {
    versions 0, flexible 0+;

    /// The UnregisterController request body.
    pub struct UnregisterControllerRequest {
        /// The controller.
        controller_id: i32 [0+],
    }
}

message! {
    versions 0, flexible 0+;

    /// The UnregisterController response body.
    pub struct UnregisterControllerResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+, default Some("")],
    }
}
