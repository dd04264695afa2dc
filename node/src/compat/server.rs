//! The internals of the binary that releases exposed in `holm::server`, and that the tests and
//! benchmarks use. Each item is listed, so that a new item of an internal crate stays internal.
#![allow(deprecated, missing_docs, reason = "the lists are hidden, and include former names")]

pub(crate) mod root {
    pub use holm_runtime::config::setup::HTTP_PORT;

    pub mod cli {
        pub use holm_cli::commands::{main, main_with_version};
    }

    pub mod client {
        pub use holm_cli::client::{
            Access, Answer, Ask, Client, ClientError, ClientRequest, ClientResponse, Endpoint,
            Sent, encoded, percent_encode, random_key,
        };
    }

    pub mod cluster {
        pub use holm_cli::cluster::{
            Cluster, ClusterError, Gate, Plan, Proxy, ProxyMode, Way, free_ports,
        };
    }

    pub mod file {
        pub use holm_server::file::{
            CLUSTER_BYTES_MAX, ELECTION_TIMEOUT_MS, HEARTBEAT_MS, HttpOptions, HttpOverrides,
            IDEMPOTENCY_RETENTION_S, Memory, Overrides, ProxyOverrides, REQUEST_TIMEOUT_MS,
            SEGMENT_BYTES, SNAPSHOT_ENTRIES, SNAPSHOT_LOG_BYTES, ServeConfig, Serving,
            ServingOverrides, Storage, check_cluster_name, load, read,
        };

        pub mod secrets {
            pub use holm_server::file::secrets::{
                load_key_pair, load_key_ring, load_security, read_private_file,
            };
        }

        pub mod text {
            pub use holm_server::file::text::{
                ENCODING_HINT, FILE_BYTES_MAX, decode, read, read_at_most,
            };
        }
    }

    #[cfg(feature = "fuzzing")]
    pub mod fuzz {
        pub use holm_cli::fuzz::{fuzz_fast_path, fuzz_inputs};
    }
}

pub(crate) mod access {
    pub use holm_server::web::access::{Grant, InvalidGrant, TokenRole};
}

pub(crate) mod http {
    pub use holm_server::http::{
        CHANGED_KEYS_MAX, IDEMPOTENCY_HEADER, IDEMPOTENCY_KEY_BYTES_MAX, INDEX_HEADER,
        KEY_BYTES_MAX, MemberList, NAME_BYTES_MAX, RETRY_AFTER_S, REVISION_HEADER, TIMEOUT_MS_MAX,
        VALUE_BYTES_MAX,
    };

    pub mod page {
        pub mod assets {
            pub use holm_server::http::page::assets::respond;
        }
    }

    pub mod store {
        pub mod couriers {
            pub use holm_server::http::store::couriers::{
                FORK, MAYBE_OLDER, OLD_BUNDLE, OTHER_ORIGIN, REPLACED_KEY, now_ms,
            };

            pub mod bundles {
                pub use holm_server::http::store::couriers::bundles::{ImportChecks, decode_frame};
            }

            pub mod details {
                pub use holm_server::http::store::couriers::details::{
                    CourierDetails, EmptyPrefix,
                };
            }

            pub mod requests {
                pub use holm_server::http::store::couriers::requests::{
                    RequestEntry, RequestKeys, RequestOutcome, RequestPage,
                };
            }
        }
    }
}

pub(crate) mod limits {
    pub use holm_server::limits::{
        BODIES_BYTES_MAX, CONNECTIONS, HEAD_BYTES_MAX, HEADERS_MAX, NAMES, REQUESTS_PER_SECOND,
        TIMEOUT_MS, raise_open_files_limit,
    };
}
