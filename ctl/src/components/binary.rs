//! Checks and adjusts an unpacked ELF binary.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;

use elf::ElfBytes;
use elf::abi::{DT_RPATH, DT_RUNPATH, PT_DYNAMIC, SHT_DYNSYM, STB_WEAK};
use elf::endian::LittleEndian;
use muster_release::Architecture;

/// Bytes of an entry in the dynamic section of a 64-bit binary. It begins with its tag.
const DYNAMIC_ENTRY: usize = 16;

/// Bytes of an entry in its table of symbols, and the offset of the byte with binding and type.
const SYMBOL_ENTRY: usize = 24;
const SYMBOL_INFO: usize = 4;

/// Bytes of the header that [`Architecture::of_program`] takes.
const HEADER: u64 = 20;

/// Fails for a binary of another architecture.
pub(super) fn check_architecture(path: &Path, expected: Architecture) -> io::Result<()> {
    let mut start = Vec::new();
    File::open(path)?.take(HEADER).read_to_end(&mut start)?;
    if Architecture::of_program(&start).is_ok_and(|found| found.is_none_or(|one| one == expected)) {
        return Ok(());
    }
    let name = path.file_name().unwrap_or_default().display();
    Err(io::Error::other(format!("its {name} is not for {expected}")))
}

/// Removes the binary's own search path for libraries, as `chrpath --delete` does.
pub(super) fn remove_rpath(path: &Path) -> io::Result<()> {
    let mut bytes = fs::read(path)?;
    let elf = ElfBytes::<LittleEndian>::minimal_parse(&bytes).map_err(io::Error::other)?;
    let Some(dynamic) = elf.segments().into_iter().flatten().find(|one| one.p_type == PT_DYNAMIC)
    else {
        return Ok(());
    };
    let entries = elf.segment_data(&dynamic).map_err(io::Error::other)?;
    let is_path = |entry: &[u8]| {
        [DT_RPATH, DT_RUNPATH].iter().any(|tag| entry.starts_with(&tag.to_le_bytes()))
    };
    let mut kept: Vec<u8> =
        entries.chunks(DYNAMIC_ENTRY).filter(|entry| !is_path(entry)).flatten().copied().collect();
    // Zeros are `DT_NULL`, which ends the section.
    kept.resize(entries.len(), 0);
    let start = usize::try_from(dynamic.p_offset).map_err(io::Error::other)?;
    bytes[start..][..kept.len()].copy_from_slice(&kept);
    fs::write(path, bytes)
}

/// Marks these imports as weak, so that the binary starts with a library that lacks them.
pub(super) fn weaken_symbols(path: &Path, names: &[String]) -> io::Result<()> {
    let original = fs::read(path)?;
    let elf = ElfBytes::<LittleEndian>::minimal_parse(&original).map_err(io::Error::other)?;
    let section = elf.section_headers().into_iter().flatten().find(|one| one.sh_type == SHT_DYNSYM);
    let Some((section, (symbols, strings))) =
        section.zip(elf.dynamic_symbol_table().map_err(io::Error::other)?)
    else {
        return Err(io::Error::other("it imports no symbols"));
    };
    let start = usize::try_from(section.sh_offset).map_err(io::Error::other)?;
    let mut bytes = original.clone();
    for (index, symbol) in symbols.iter().enumerate().filter(|(_, one)| one.is_undefined()) {
        let name = strings.get(symbol.st_name as usize).map_err(io::Error::other)?;
        if names.iter().any(|one| one == name) {
            bytes[start + index * SYMBOL_ENTRY + SYMBOL_INFO] = STB_WEAK << 4 | symbol.st_symtype();
        }
    }
    fs::write(path, bytes)
}
