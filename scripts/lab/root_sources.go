//go:build linux

package lab

import (
	"bytes"
	"cmp"
	_ "embed"
	"fmt"
	"os"
	"path/filepath"
	"regexp"

	"github.com/mxshield/mxshield/scripts/internal/download"
)

// debianKeys holds the archive and security signing keys of Debian 11 to 13, as https://ftp-master.debian.org/keys.html
// lists them. Ubuntu does not install them, and its debian-archive-keyring package predates Debian 13. To add a key,
// export all of them with `gpg --armor --export-options export-minimal --export`.
//
//go:embed root_sources_keys.asc
var debianKeys []byte

// endedSuite no longer gets security updates. Debian may remove their archive, so only the main one is used.
const endedSuite = "bullseye"

// writeSources writes the apt sources for b.suite. A Debian host supplies its own sources and keys, unless
// $MXSHIELD_LAB_MIRROR names a mirror. Other hosts use that mirror or Debian's default one.
func (b *rootBuilder) writeSources() error {
	mirror := os.Getenv("MXSHIELD_LAB_MIRROR")
	hasEnded := b.suite == endedSuite
	if mirror == "" && b.release.debianHost && !hasEnded {
		return b.copySources()
	}

	keyring := filepath.Join(b.tempDir, "debian.asc")
	if err := os.WriteFile(keyring, debianKeys, 0o644); err != nil {
		return err
	}

	suite := cmp.Or(b.suite, b.release.codename)
	source := func(uri, suite string) string {
		return fmt.Sprintf("Types: deb\nURIs: %s\nSuites: %s\nComponents: main\nSigned-By: %s\n\n", uri, suite, keyring)
	}
	text := source(cmp.Or(mirror, "http://deb.debian.org/debian"), suite)
	if mirror == "" && !hasEnded { // most mirrors do not carry the security archive
		text += source("http://deb.debian.org/debian-security", suite+"-security")
	}
	return os.WriteFile(filepath.Join(b.tempDir, "sources", "debian.sources"), []byte(text), 0o644)
}

// copySources copies the machine's apt source files that mention its release, to avoid reading many third-party
// archives. If none mentions it, all files are copied.
//
// For another suite, only the files that mention the release are of use, and its name is replaced in them. For example,
// "bookworm-security" becomes "trixie-security".
func (b *rootBuilder) copySources() error {
	paths, _ := filepath.Glob("/etc/apt/sources.list.d/*")
	paths = append(paths, "/etc/apt/sources.list")
	mentionsRelease := regexp.MustCompile(`(?m)^[^#\n]*[\s/]` + regexp.QuoteMeta(b.release.codename) +
		`(-[a-z-]+|/updates)?(\s|$)`)

	texts := map[string][]byte{}
	matchingTexts := map[string][]byte{}
	for _, path := range paths {
		if ext := filepath.Ext(path); ext != ".list" && ext != ".sources" {
			continue
		}
		text, err := os.ReadFile(path)
		if err != nil {
			continue
		}
		texts[path] = text
		if mentionsRelease.Match(text) {
			matchingTexts[path] = text
		}
	}

	isReleaseMentioned := b.release.codename != "" && len(matchingTexts) > 0
	if isReleaseMentioned || b.suite != "" {
		texts = matchingTexts
	}
	if len(texts) == 0 {
		return fmt.Errorf("%w: this host has no apt sources for Debian %s; set MXSHIELD_LAB_MIRROR",
			download.ErrUnavailable, cmp.Or(b.suite, b.release.codename))
	}

	for path, text := range texts {
		if b.suite != "" {
			text = bytes.ReplaceAll(text, []byte(b.release.codename), []byte(b.suite))
		}
		if err := os.WriteFile(filepath.Join(b.tempDir, "sources", filepath.Base(path)), text, 0o644); err != nil {
			return err
		}
	}
	return nil
}
