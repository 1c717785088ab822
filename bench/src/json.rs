//! A seeded generator of JSON commands, as a payload that compresses like an application's entries.
//!
//! Each command updates an order. Its field names and enumerations repeat, its text comes from a small vocabulary, and
//! its ids, amounts and timestamps differ. The file depends only on `fastrand`.

use std::fmt::Write;

use fastrand::Rng;

const OPERATIONS: &[&str] = &["order.create", "order.update", "order.update", "order.ship", "order.cancel"];
const STATES: &[&str] = &["pending", "confirmed", "packed", "shipped", "delivered"];
const REGIONS: &[&str] = &["eu-west-1", "eu-central-1", "us-east-1", "us-west-2", "ap-south-1"];
const CURRENCIES: &[&str] = &["EUR", "USD", "GBP"];
const CARRIERS: &[&str] = &["standard", "express", "pickup"];
const CITIES: &[&str] = &["Lisbon", "Hamburg", "Chicago", "Toronto", "Mumbai", "Osaka", "Lyon", "Denver"];
const CATEGORIES: &[&str] = &["books", "garden", "kitchen", "electronics", "clothing", "sports"];
const PHRASES: &[&str] = &[
    "leave the parcel at the front desk",
    "call before delivery",
    "the customer changed the address",
    "payment was authorized",
    "one item is on back order",
    "gift wrapping was requested",
    "deliver on a weekday",
    "the invoice goes to the billing contact",
    "stock was reserved in another warehouse",
    "a discount code was applied",
    "do not bend",
    "a signature is required",
];

/// An endless sequence of distinct commands. The same seed gives the same sequence.
pub struct Commands {
    random: Rng,
    sequence: u64,
    milliseconds: u64,
}

impl Commands {
    /// Starts the sequence.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { random: Rng::with_seed(seed), sequence: 1_000_000, milliseconds: 0 }
    }

    /// Returns the next command, a JSON object of exactly `bytes` bytes. One that is to have fewer than about 600
    /// bytes is cut off, and is then not valid JSON.
    pub fn command(&mut self, bytes: usize) -> Vec<u8> {
        const END: &str = "\"}";
        let mut text = self.header();
        // Order lines take most of the space, and a note takes the rest.
        while text.len() + 200 < bytes {
            self.line(&mut text);
        }
        text.truncate(text.trim_end_matches(',').len());
        text += "],\"note\":\"";
        while text.len() < bytes {
            text += self.pick(PHRASES);
            text += "; ";
        }
        text.truncate(bytes.saturating_sub(END.len()));
        text += END;
        text.truncate(bytes);
        text.into_bytes()
    }

    fn pick(&mut self, from: &[&'static str]) -> &'static str {
        from[self.random.usize(..from.len())]
    }

    fn header(&mut self) -> String {
        self.sequence += 1;
        self.milliseconds += self.random.u64(..40);
        let (sequence, seconds, millis) = (self.sequence, self.milliseconds / 1000, self.milliseconds % 1000);
        let (hour, minute, second) = (seconds / 3600 % 24, seconds / 60 % 60, seconds % 60);
        let time = format!("2025-03-14T{hour:02}:{minute:02}:{second:02}.{millis:03}Z");
        let [operation, state, region, currency, carrier, city] =
            [OPERATIONS, STATES, REGIONS, CURRENCIES, CARRIERS, CITIES].map(|from| self.pick(from));
        let random = &mut self.random;
        let (request, order, customer) = (random.u128(..), random.u64(..) >> 16, random.u32(..1_000_000));
        let (tenant, revision, postcode) = (random.u32(..50), random.u32(1..20), random.u32(10_000..100_000));
        let (trace, span) = (random.u128(..), random.u64(..));
        format!(
            "{{\"schema_version\":3,\"operation\":\"{operation}\",\"sequence\":{sequence},\
             \"request_id\":\"{request:032x}\",\"issued_at\":\"{time}\",\"tenant\":\"tenant-{tenant:03}\",\
             \"trace\":\"{trace:032x}-{span:016x}\",\
             \"region\":\"{region}\",\"order_id\":\"ord_{order:012x}\",\"expected_revision\":{revision},\
             \"status\":\"{state}\",\"customer\":{{\"id\":{customer},\"verified\":true}},\
             \"shipping\":{{\"method\":\"{carrier}\",\"city\":\"{city}\",\"postcode\":\"{postcode}\"}},\
             \"currency\":\"{currency}\",\"lines\":["
        )
    }

    fn line(&mut self, text: &mut String) {
        let category = self.pick(CATEGORIES);
        let random = &mut self.random;
        let (sku, quantity, price) = (random.u32(..100_000), random.u32(1..4), random.u32(1..200) * 100 - 1);
        write!(
            text,
            "{{\"sku\":\"SKU-{sku:05}\",\"category\":\"{category}\",\"quantity\":{quantity},\
             \"unit_price_cents\":{price},\"tax_included\":true}},"
        )
        .expect("writing to a String cannot fail");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_distinct_json_objects_of_the_requested_size() {
        let mut commands = Commands::new(1);
        let all: std::collections::BTreeSet<_> = (0..100).map(|_| commands.command(1024)).collect();
        assert_eq!(all.len(), 100);
        for command in &all {
            assert_eq!(command.len(), 1024);
            assert!(serde_json::from_slice::<serde_json::Value>(command).unwrap().is_object());
        }
        assert!(all.contains(&Commands::new(1).command(1024)));
    }
}
