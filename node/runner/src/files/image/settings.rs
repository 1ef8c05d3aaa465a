//! Reads how to start and stop the process of an image.

use std::collections::BTreeMap;

use pando_node_guard::container::ImageSettings;
use pando_protocol::spec::Signal;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::files::findings::Findings;

/// The part `config` of an image's configuration. Docker writes `null` for a setting that is missing.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ProcessSettings {
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    env: Option<Vec<String>>,
    working_dir: Option<String>,
    user: Option<String>,
    stop_signal: Option<String>,
    volumes: Option<BTreeMap<String, IgnoredAny>>,
}

impl ProcessSettings {
    /// Fills in what is missing. An unknown stop signal is a flaw.
    pub fn resolve(self, findings: &mut Findings) -> ImageSettings {
        // An image removes the entry point of its base with one empty word.
        let entry_point = self.entrypoint.filter(|words| *words != [""]).unwrap_or_default();
        let name = self.stop_signal.unwrap_or_default();
        let stop_signal = Signal::named(&name);
        if stop_signal.is_none() && !name.is_empty() {
            findings.note_flaw(format!("its STOPSIGNAL {name:?} is no signal: correct it"));
        }
        ImageSettings {
            entry_point_words: entry_point.len(),
            command: [entry_point, self.cmd.unwrap_or_default()].concat(),
            env: self.env.unwrap_or_default(),
            cwd: self.working_dir.unwrap_or_default(),
            user: self.user.unwrap_or_default(),
            stop_signal,
            volumes: self.volumes.unwrap_or_default().into_keys().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_image_settings_count_as_unset_and_an_unknown_stop_signal_is_refused() {
        let read = |json| {
            let mut findings = Findings::default();
            let settings = serde_json::from_str::<ProcessSettings>(json)
                .unwrap()
                .resolve(&mut findings);
            findings.flaw.map_or(Ok(settings), Err)
        };
        let settings = read(r#"{"Entrypoint": [""], "Cmd": ["app"], "StopSignal": "", "Volumes": null}"#).unwrap();
        assert_eq!(
            settings,
            ImageSettings {
                command: vec!["app".into()],
                ..ImageSettings::default()
            }
        );
        assert!(
            read(r#"{"StopSignal": "SIGNONE"}"#)
                .unwrap_err()
                .contains("is no signal")
        );
    }
}
