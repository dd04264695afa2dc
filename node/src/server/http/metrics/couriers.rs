//! Metrics of the couriers.

use super::text::Text;
use crate::server::http::couriers::age;
use holm_runtime::courier::Summary;

pub(super) fn all(text: &mut Text, couriers: &[Summary]) {
    let mut gauge = |name, help, value: fn(&Summary) -> Option<u64>| {
        text.family(name, "gauge", help);
        for courier in couriers {
            if let Some(value) = value(courier) {
                text.sample(&[("courier", &courier.name)], value);
            }
        }
    };
    let help = "How long ago the held keys were packed, by both sides' clocks.";
    gauge("holm_courier_held_age_seconds", help, |it| Some(age(it.packed_at_ms?).as_secs()));
    gauge("holm_courier_held_keys", "Keys that the other side has given.", |it| Some(it.held_keys));
    let help = "Requests without an answer.";
    gauge("holm_courier_open_requests", help, |it| Some(it.open_requests));
    let help = "Answers that the other side has not confirmed.";
    gauge("holm_courier_unconfirmed_answers", help, |it| Some(it.unconfirmed_answers));
}
