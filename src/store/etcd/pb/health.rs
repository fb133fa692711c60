//! Messages of gRPC's health service.

use super::json::messages;

messages! {
    HealthRequest {
        1 service: String [string],
    }
    HealthResponse {
        1 status: i32 [int32],
    }
}
