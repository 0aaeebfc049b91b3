//! The version of `musterd`.

use std::fs::File;
use std::sync::LazyLock;

use data_encoding::HEXLOWER;
use elf::ElfStream;
use elf::endian::AnyEndian;
use elf::note::Note;

/// The version that this node reports. The synthetic next version gets its suffix here, so that it shares the crates
/// below with this one.
pub(crate) const VERSION: &str = if cfg!(feature = "next") {
    concat!(env!("CARGO_PKG_VERSION"), "+next")
} else {
    muster_types::VERSION
};

/// Returns the start of this program's GNU build id, which tells two builds of one version apart. Empty without one.
pub(crate) fn build() -> &'static str {
    static ID: LazyLock<Option<String>> = LazyLock::new(|| {
        let mut file =
            ElfStream::<AnyEndian, _>::open_stream(File::open("/proc/self/exe").ok()?).ok()?;
        let section = *file.section_header_by_name(".note.gnu.build-id").ok()??;
        file.section_data_as_notes(&section).ok()?.find_map(|note| match note {
            Note::GnuBuildId(id) => Some(HEXLOWER.encode(id.0.get(..4)?)),
            _ => None,
        })
    });
    ID.as_deref().unwrap_or_default()
}
