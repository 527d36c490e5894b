//! A deserializer that describes a value as it goes, and notes the variants in it. It either reads postcard's bytes or
//! invents the value.

use serde::de::value::{Error, U32Deserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};
use std::collections::{BTreeSet, VecDeque};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct VariantUse {
    /// Tells enums apart, also those of one generic definition. It is never recorded.
    visitor: &'static str,
    pub enum_name: &'static str,
    names: &'static [&'static str],
    index: u32,
}

impl VariantUse {
    pub fn name(&self) -> &'static str {
        self.names[self.index as usize]
    }
}

#[derive(Default)]
pub struct ValueWalk<'a> {
    /// The bytes that are still to be read. `None` while inventing.
    rest: Option<&'a [u8]>,
    /// The variants to invent for the first enums. Later ones get their first.
    choices: &'a [u32],
    /// Counts the numbers, texts and booleans, so that neighbours differ.
    leaves: u16,
    pub meaning: String,
    pub variants: Vec<VariantUse>,
}

/// Describes the value that postcard has encoded as `bytes`.
pub fn describe<T: DeserializeOwned>(bytes: &[u8]) -> Result<ValueWalk<'_>, Error> {
    let mut walk = ValueWalk { rest: Some(bytes), ..ValueWalk::default() };
    T::deserialize(&mut walk)?;
    Ok(walk)
}

/// Values that together hold every variant of every enum within `T`. Options are present, and collections have one
/// element.
pub fn invent<T: DeserializeOwned>() -> Result<Vec<T>, Error> {
    let (mut values, mut seen, mut queue) = (Vec::new(), BTreeSet::new(), VecDeque::from([Vec::new()]));
    while let Some(choices) = queue.pop_front() {
        let mut walk = ValueWalk { choices: &choices, ..ValueWalk::default() };
        values.push(T::deserialize(&mut walk)?);
        let mut before = Vec::new();
        for variant in walk.variants {
            if seen.insert(variant.visitor) {
                queue.extend((1..variant.names.len() as u32).map(|index| [&before[..], &[index]].concat()));
            }
            before.push(variant.index);
        }
    }
    Ok(values)
}

impl ValueWalk<'_> {
    fn read_or<T: DeserializeOwned>(&mut self, invented: T) -> Result<T, Error> {
        let Some(bytes) = self.rest else { return Ok(invented) };
        let (value, rest) = postcard::take_from_bytes(bytes).map_err(Error::custom)?;
        self.rest = Some(rest);
        Ok(value)
    }

    fn leaf<T: DeserializeOwned>(
        &mut self,
        invent: impl FnOnce(u16) -> T,
        describe: impl FnOnce(&T) -> String,
    ) -> Result<T, Error> {
        self.leaves += 1;
        let value = self.read_or(invent(self.leaves))?;
        self.meaning += &describe(&value);
        Ok(value)
    }

    fn between<T>(&mut self, [open, close]: [&str; 2], inner: impl FnOnce(&mut Self) -> T) -> T {
        self.meaning += open;
        let value = inner(self);
        self.meaning += close;
        value
    }
}

/// The description has the width: postcard writes small numbers alike in most, but a narrower reader refuses large ones.
macro_rules! numbers {
    ($($deserialize:ident $visit:ident $type:ident $invent:expr;)*) => {$(
        fn $deserialize<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit(self.leaf::<$type>($invent, |number| format!("{number}{}", stringify!($type)))?)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut ValueWalk<'_> {
    type Error = Error;

    numbers! {
        // A byte may be the length of a network's prefix.
        deserialize_u8 visit_u8 u8 |n| (n % 31 + 1) as u8;
        deserialize_u16 visit_u16 u16 |n| 200 + n;
        deserialize_u32 visit_u32 u32 |n| 200 + u32::from(n);
        deserialize_u64 visit_u64 u64 |n| 200 + u64::from(n);
        deserialize_u128 visit_u128 u128 |n| 200 + u128::from(n);
        deserialize_i32 visit_i32 i32 |n| -200 - i32::from(n);
        deserialize_i64 visit_i64 i64 |n| -200 - i64::from(n);
        deserialize_f32 visit_f32 f32 |n| 0.5 + f32::from(n);
        deserialize_f64 visit_f64 f64 |n| 0.5 + f64::from(n);
    }

    serde::forward_to_deserialize_any! { i8 i16 i128 char identifier ignored_any }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom(format!("samples cannot hold a {}", std::any::type_name::<V::Value>())))
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(self.leaf(|n| n % 2 == 1, bool::to_string)?)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_string(self.leaf(|n| format!("s{n}"), |text| format!("{text:?}"))?)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        // As long as a UUID.
        let invent = |n| Vec::from_iter((n..n + 16).map(|byte| byte as u8));
        visitor.visit_byte_buf(self.leaf(invent, |bytes| format!("0x{}", hex::encode(bytes)))?)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.read_or(true)? {
            return self.between(["Some(", ")"], |walk| visitor.visit_some(walk));
        }
        self.meaning += "None";
        visitor.visit_none()
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.meaning += "()";
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &str, visitor: V) -> Result<V::Value, Error> {
        if name == "ExtensibleJson" {
            let json = self.leaf(|_| "{}".to_owned(), |text| format!("{text:?}"))?;
            return visitor.visit_newtype_struct(serde::de::value::StringDeserializer::new(json));
        }
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let count = self.read_or(1)?;
        self.between(["[", "]"], |walk| visitor.visit_seq(Items { walk, names: &[], count, done: 0 }))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let count = self.read_or(1)?;
        self.between(["[", "]"], |walk| visitor.visit_map(Items { walk, names: &[], count, done: 0 }))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value, Error> {
        self.between(["(", ")"], |walk| visitor.visit_seq(Items { walk, names: &[], count, done: 0 }))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        count: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(count, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.between(["{", "}"], |walk| visitor.visit_seq(Items { walk, names, count: names.len(), done: 0 }))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        enum_name: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let index = self.read_or(self.choices.get(self.variants.len()).copied().unwrap_or(0))?;
        self.meaning += names.get(index as usize).ok_or_else(|| Error::custom("an unknown variant"))?;
        self.variants.push(VariantUse { visitor: std::any::type_name::<V>(), enum_name, names, index });
        visitor.visit_enum(Chosen(self, index))
    }
}

/// The fields of a struct, or the elements of a tuple or collection.
struct Items<'w, 'a> {
    walk: &'w mut ValueWalk<'a>,
    names: &'static [&'static str],
    count: usize,
    done: usize,
}

impl<'de> SeqAccess<'de> for Items<'_, '_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        if self.done == self.count {
            return Ok(None);
        }
        self.walk.meaning.extend((self.done > 0).then_some(", "));
        self.walk.meaning.extend(self.names.get(self.done).map(|name| format!("{name}: ")));
        self.done += 1;
        seed.deserialize(&mut *self.walk).map(Some)
    }
}

impl<'de> MapAccess<'de> for Items<'_, '_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.walk.meaning += " => ";
        seed.deserialize(&mut *self.walk)
    }
}

/// An enum and the index of its variant.
struct Chosen<'w, 'a>(&'w mut ValueWalk<'a>, u32);

impl<'de> EnumAccess<'de> for Chosen<'_, '_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(U32Deserializer::<Error>::new(self.1))?, self))
    }
}

impl<'de> VariantAccess<'de> for Chosen<'_, '_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        self.0.between(["(", ")"], |walk| seed.deserialize(walk))
    }

    fn tuple_variant<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value, Error> {
        self.0.deserialize_tuple(count, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.deserialize_struct("", names, visitor)
    }
}
