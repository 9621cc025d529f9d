//! The few values of AMF0 that the commands of a publisher and their responses need. Nothing here
//! builds a tree, so deep nesting and long arrays cost neither stack nor memory.

use super::chunks::take_number;

const NUMBER: u8 = 0;
const STRING: u8 = 2;
const OBJECT: u8 = 3;
pub const NULL: &[u8] = &[5];
const UNDEFINED: &[u8] = &[6];
const OBJECT_END: &[u8] = &[0, 0, 9];

/// Removes a string from the front of `input`.
pub fn take_string<'a>(input: &mut &'a [u8]) -> Option<&'a str> {
    *input = input.strip_prefix(&[STRING])?;
    let length = take_number(input, 2)? as usize;
    str::from_utf8(input.split_off(..length)?).ok()
}

/// Removes a number from the front of `input`.
pub fn take_float(input: &mut &[u8]) -> Option<f64> {
    *input = input.strip_prefix(&[NUMBER])?;
    Some(f64::from_be_bytes(input.split_off(..8)?.try_into().ok()?))
}

/// Removes the placeholder for a command's object from the front of `input`, if it is there.
pub fn skip_null(input: &mut &[u8]) {
    *input = input.strip_prefix(NULL).or(input.strip_prefix(UNDEFINED)).unwrap_or(input);
}

/// Searches an object for the property with this name, whose value must be a string.
pub fn find_property<'a>(object: &'a [u8], name: &str) -> Option<&'a str> {
    let key = write_key(name);
    let position = object.windows(key.len()).position(|window| window == key)?;
    take_string(&mut &object[position + key.len()..])
}

pub fn write_float(number: f64) -> Vec<u8> {
    [&[NUMBER][..], &number.to_be_bytes()].concat()
}

pub fn write_string(text: &str) -> Vec<u8> {
    [vec![STRING], write_key(text)].concat()
}

pub fn write_object(properties: &[(&str, &str)]) -> Vec<u8> {
    let mut bytes = vec![OBJECT];
    for (name, value) in properties {
        bytes.extend(write_key(name));
        bytes.extend(write_string(value));
    }
    bytes.extend(OBJECT_END);
    bytes
}

fn write_key(name: &str) -> Vec<u8> {
    let length = name.len() as u16;
    [&length.to_be_bytes(), name.as_bytes()].concat()
}
