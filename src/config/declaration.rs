//! The form in which [`super::settings`] declares a setting, and the macro that expands it.
//!
//! A setting is read in two steps. Command line and file first put its text into `Cli`, and the
//! flag wins. Only then is the text parsed, so all faults are reported at once, and a key that a
//! flag overrules can't be wrong.

use super::faults::Faults;
use super::values::{Parser, split};
use crate::base::secret::Secret;
use crate::base::word::normalize_keyword;

/// The declaration of a setting whose text is kept in a `Texts`, and its value in a `Values`.
pub struct Declaration<Texts, Values> {
    /// The heading in `--help` and in the manual.
    pub group: &'static str,
    /// The key in the file, such as `max_body`.
    pub key: &'static str,
    /// The long flag, such as `--max-body`.
    pub flag: String,
    pub short: Option<char>,
    /// The name of the value in `--help`; `None` for a switch.
    pub argument: Option<&'static str>,
    /// The text for `--help` and the manual, in Markdown.
    pub meaning: &'static str,
    /// The default as a user would write it. It is parsed like the user's text.
    pub default: Option<String>,
    pub reload: Reload,
    pub form: Form<Texts>,
    pub is_given: fn(&Texts) -> bool,
    pub differs: fn(&Values, &Values) -> bool,
}

/// The effect of a reload on a changed setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reload {
    /// The new value applies.
    Yes,
    /// The new value applies, and is reported as a change of the endpoint.
    WithEndpoint,
    /// The reload is refused.
    No,
    /// Another path is refused, but the file is read again whenever it changes.
    Content,
    /// The setting is no key of the file, so it never changes.
    FlagOnly,
}

/// The way in which a setting is written, with the field that takes its text.
pub enum Form<Texts> {
    Text(fn(&mut Texts) -> &mut written::Text),
    /// A path. In the file it is relative to the file.
    Path(fn(&mut Texts) -> &mut written::Path),
    /// A text that is never shown.
    Hidden(fn(&mut Texts) -> &mut written::Hidden),
    /// A repeated flag or a YAML list. Commas and spaces separate values too.
    List(fn(&mut Texts) -> &mut written::List),
    /// A list whose default is not empty, so that `none` and `[]` are needed to empty it.
    ListOrNone(fn(&mut Texts) -> &mut written::ListOrNone),
    /// A list that its parser splits, after redaction: a password in a URL may contain a comma.
    Urls(fn(&mut Texts) -> &mut written::Urls),
    /// A flag without a value, and a key that is `true` or `false`.
    Switch(fn(&mut Texts) -> &mut written::Switch),
}

/// The type that holds the text of each [`Form`].
pub mod written {
    pub type Text = Option<String>;
    pub type Path = Option<String>;
    pub type Hidden = Option<super::Secret>;
    pub type List = Vec<String>;
    pub type ListOrNone = Vec<String>;
    pub type Urls = Vec<String>;
    pub type Switch = Option<bool>;
}

impl<Texts, Values> Declaration<Texts, Values> {
    pub fn is_repeatable(&self) -> bool {
        matches!(self.form, Form::List(_) | Form::ListOrNone(_) | Form::Urls(_))
    }

    /// Parses the text, or else the default. A faulty text gives the default too, so that the
    /// other settings can still be checked.
    pub fn one<T>(&self, text: &written::Text, parser: impl Parser<T>, faults: &mut Faults) -> T {
        let default = || parser(self.default.as_deref()?).ok();
        let value = faults.parse(&self.flag, text.as_deref(), &parser).or_else(default);
        value.expect("each start parses the defaults, so no test passes with a bad one")
    }

    /// Like [`Self::one`], but returns `None` for a faulty text, or if there is no default.
    pub fn optional<T>(
        &self,
        text: &written::Text,
        parser: impl Parser<T>,
        faults: &mut Faults,
    ) -> Option<T> {
        faults.parse(&self.flag, text.as_deref().or(self.default.as_deref()), parser)
    }

    /// Parses the values of a list, or else those of the default.
    pub fn list<T>(
        &self,
        texts: &[String],
        parser: fn(&str, &[String], &mut Faults) -> T,
        faults: &mut Faults,
    ) -> T {
        if matches!(self.form, Form::Urls(_)) {
            return parser(&self.flag, texts, faults);
        }
        let texts = if texts.is_empty() { self.default.as_slice() } else { texts };
        let mut values = Vec::from_iter(texts.iter().flat_map(|text| split(text)));
        if matches!(self.form, Form::ListOrNone(_)) || self.default.as_deref() == Some("none") {
            values.retain(|value| normalize_keyword(value) != "none");
        }
        parser(&self.flag, &values, faults)
    }

    pub fn is_on(&self, switch: &written::Switch, _: &mut Faults) -> bool {
        *switch == Some(true)
    }

    /// Takes a text that needs no parsing, or that is only parsed together with other settings.
    pub fn verbatim<T: Clone>(&self, text: &T, _: &mut Faults) -> T {
        text.clone()
    }
}

/// Makes `Cli`, `Settings` and `SETTINGS` from groups of declarations.
macro_rules! settings {
    (@optional) => { None };
    (@optional $value:expr) => { Some($value) };
    ($($group:literal {$(
        $(#[doc = $meaning:literal])+
        #[setting(
            $form:ident $($argument:literal)?,
            $(short $short:literal,)?
            $(default $default:expr,)?
            reload $reload:ident
        )]
        $name:ident: $type:ty = $method:ident($($parser:expr)?);
    )+})+) => {
        /// The settings as they were written: the command line's, to which the file adds its own.
        #[derive(Clone, Debug, Default)]
        pub struct Cli {
            $($($(#[doc = $meaning])+ pub $name: written::$form,)+)+
        }

        /// The value of each setting, with the defaults filled in.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct Settings {
            $($($(#[doc = $meaning])+ pub $name: $type,)+)+
        }

        /// All settings, in the order of `--help` and the manual.
        pub static SETTINGS: LazyLock<Vec<Setting>> = LazyLock::new(|| vec![$($(
            Setting {
                group: $group,
                key: stringify!($name),
                flag: format!("--{}", stringify!($name).replace('_', "-")),
                short: settings!(@optional $($short)?),
                argument: settings!(@optional $($argument)?),
                meaning: concat!($($meaning),+).trim(),
                default: settings!(@optional $($default.to_string())?),
                reload: Reload::$reload,
                form: Form::$form(|cli| &mut cli.$name),
                is_given: |cli| cli.$name != written::$form::default(),
                differs: |one, other| one.$name != other.$name,
            },
        )+)+]);

        impl Settings {
            /// Parses each setting by itself. Rules that span several are `Config`'s.
            pub fn parse(cli: &Cli, faults: &mut Faults) -> Settings {
                let mut declared = SETTINGS.iter();
                let mut next = || declared.next().expect("the fields come from the same list");
                Settings {
                    $($($name: next().$method(&cli.$name, $($parser,)? faults),)+)+
                }
            }
        }
    };
}

pub(super) use settings;
