//! Call sites in Go programs. `CRASHCHECK_GO` selects another toolchain.

use std::env;
use std::process::Command;

use super::interpreters::has_places;
use crate::common::{Fixture, finish};

/// Builds a program with each set of flags, and checks the call sites that both recorders report.
fn check(source: &str, builds: &[&[&str]], wanted: &[&str]) {
    let go = env::var("CRASHCHECK_GO").unwrap_or_else(|_| "go".to_owned());
    if !cfg!(target_arch = "x86_64") || Command::new(&go).arg("version").output().is_err() {
        return crate::skip("it needs Go on x86_64");
    }
    let fixture = Fixture::new();
    fixture.write("main.go", source);
    for flags in builds {
        let mut build = Command::new(&go);
        build.args(["build", "-o", "app"]).args(*flags).arg("main.go").current_dir(&fixture.home);
        build.env("GOCACHE", concat!(env!("CARGO_TARGET_TMPDIR"), "/go-cache"));
        finish(build.envs([("GO111MODULE", "off"), ("GOFLAGS", ""), ("CGO_ENABLED", "1")])).ends(0);
        println!("built with {flags:?}");
        has_places(&fixture, &["./app"], wanted);
    }
}

/// `publish` is inlined into `main`, and `os.Rename` into both. `save` runs in a goroutine of its own.
pub(crate) fn call_sites_in_every_kind_of_build() {
    const SOURCE: &str = r#"package main
import "os"
type store struct{ done chan bool }
func (s *store) save() {
	page := []byte("new")
	os.WriteFile("data/tmp", page, 0644)
	s.done <- true
}
func publish() { os.Rename("data/tmp", "data/a") }
func main() {
	s := &store{make(chan bool)}
	go s.save()
	<-s.done
	publish()
	os.Rename("data/a", "data/b")
}
"#;
    // These flags recompile the standard library, which is slow.
    let slow: &[&[&str]] = &[&["-buildmode=pie", "-ldflags=-s -w"], &["-trimpath", "-ldflags=-s -w"]];
    let slow = if env::var_os("CRASHCHECK_GO_ALL_BUILDS").is_some() { slow } else { &[] };
    check(
        SOURCE,
        &[&[&[][..], &["-ldflags=-s -w"]], slow].concat(),
        &["main.(*store).save (main.go:6)", "main.publish (main.go:9)", "main.main (main.go:15)"],
    );
}

/// The system's linker makes this program, and C runs on another stack than its Go caller.
pub(crate) fn call_sites_through_cgo() {
    const SOURCE: &str = r#"package main
// #include <sys/stat.h>
// static int make(void) { return mkdir("data/a", 0755) + 1; }
import "C"
import "os"
func main() {
	C.make()
	os.Rename("data/a", "data/b")
}
"#;
    let builds: &[&[&str]] = &[&["-ldflags=-s -w"], &["-buildmode=pie", "-ldflags=-s -w"]];
    let count = if env::var_os("CRASHCHECK_GO_ALL_BUILDS").is_some() { 2 } else { 1 };
    check(SOURCE, &builds[..count], &["main.main (main.go:7)", "main.main (main.go:8)"]);
}
