//! Reads the output of `ldd`, for container images that are made of a program and its libraries.

use std::path::{Path, PathBuf};

/// Returns the loader and each library: its file on this machine, and its relative path in an image.
///
/// The loader keeps its path. All libraries go to `lib`, where the loader always looks. It finds other
/// folders only through `/etc/ld.so.cache`, which an image lacks.
pub fn files_for_image(listed: &str) -> Vec<(PathBuf, PathBuf)> {
    listed.lines().filter_map(file_in_line).collect()
}

fn file_in_line(line: &str) -> Option<(PathBuf, PathBuf)> {
    match Vec::from_iter(line.split_whitespace())[..] {
        [name, "=>", file, _] if file.starts_with('/') => Some((file.into(), Path::new("lib").join(name))),
        [loader, _] => Some((loader.into(), loader.strip_prefix('/')?.into())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_has_each_library_where_its_loader_looks() {
        let listed = "linux-vdso.so.1 (0x1)\n\
                      libgcc_s.so.1 => /opt/compiler/libgcc_s.so.1 (0x2)\n\
                      /lib64/ld-linux-x86-64.so.2 (0x3)";
        let expected = [
            ("/opt/compiler/libgcc_s.so.1", "lib/libgcc_s.so.1"),
            ("/lib64/ld-linux-x86-64.so.2", "lib64/ld-linux-x86-64.so.2"),
        ];
        assert_eq!(
            files_for_image(listed),
            expected.map(|(file, path)| (file.into(), path.into()))
        );
    }
}
