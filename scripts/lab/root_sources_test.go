//go:build linux

package lab

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/internal/download"
	"github.com/mxshield/mxshield/scripts/testenv"
)

const ubuntuOSRelease = "NAME=\"Ubuntu\"\nVERSION_ID=\"24.04\"\nVERSION_CODENAME=noble\nID=ubuntu\nID_LIKE=debian\n"

func TestEveryDistributionGetsADebianRelease(t *testing.T) {
	for _, tt := range []struct {
		osRelease, key, codename string
		debianHost               bool
	}{
		{"ID=debian\nVERSION_ID=\"12\"\nVERSION_CODENAME=bookworm\n", "debian-12-amd64-", "bookworm", true},
		{"ID=debian\nVERSION_ID=\"13\"\nVERSION_CODENAME=trixie\n", "debian-13-amd64-", "trixie", true},
		{"ID=debian\nVERSION_CODENAME=forky\n", "debian-forky-amd64-", "forky", true},
		{ubuntuOSRelease, "debian-12-amd64-", "bookworm", false},
		{"ID=linuxmint\nVERSION_ID=\"22\"\nVERSION_CODENAME=wilma\n", "debian-12-amd64-", "bookworm", false},
	} {
		got := parseRelease(tt.osRelease, "amd64")
		if want := tt.key + recipeVersion + "-"; got.cacheKey() != want {
			t.Errorf("parseRelease(%q): cache key = %q, want %q", tt.osRelease, got.cacheKey(), want)
		}
		if got.codename != tt.codename {
			t.Errorf("parseRelease(%q): codename = %q, want %q", tt.osRelease, got.codename, tt.codename)
		}
		if got.debianHost != tt.debianHost {
			t.Errorf("parseRelease(%q): debianHost = %v, want %v", tt.osRelease, got.debianHost, tt.debianHost)
		}
	}
}

// ubuntuBuilder returns a builder with the apt configuration that an Ubuntu host gets.
func ubuntuBuilder(t *testing.T, suite, mirror string) *rootBuilder {
	t.Helper()
	host, err := hostRelease()
	testenv.Require(t, testenv.Packages(err))
	t.Setenv("MXSHIELD_LAB_MIRROR", mirror)

	b := &rootBuilder{
		suite:    suite,
		tempDir:  t.TempDir(),
		listsDir: t.TempDir(),
		release:  parseRelease(ubuntuOSRelease, host.arch),
	}
	if err := b.writeAptConf(t.Context()); err != nil {
		t.Fatal(err)
	}
	return b
}

func TestUbuntuDownloadsFromDebian(t *testing.T) {
	for _, tt := range []struct{ suite, mirror, want string }{
		{"", "", "http://deb.debian.org/debian bookworm http://deb.debian.org/debian-security bookworm-security"},
		{"trixie", "", "http://deb.debian.org/debian trixie http://deb.debian.org/debian-security trixie-security"},
		{"bullseye", "", "http://deb.debian.org/debian bullseye"},
		{"trixie", "http://mirror.example/debian", "http://mirror.example/debian trixie"},
	} {
		builder := ubuntuBuilder(t, tt.suite, tt.mirror)
		dir := filepath.Join(builder.tempDir, "sources")

		var got []string
		for _, name := range dirNames(dir) {
			text, err := os.ReadFile(filepath.Join(dir, name))
			if err != nil {
				t.Fatal(err)
			}
			for line := range strings.Lines(string(text)) {
				key, value, _ := strings.Cut(line, ":")
				if key == "URIs" || key == "Suites" {
					got = append(got, strings.TrimSpace(value))
				}
			}
		}

		if strings.Join(got, " ") != tt.want {
			t.Errorf("suite %q, mirror %q: sources = %q, want %s", tt.suite, tt.mirror, got, tt.want)
		}
	}
}

// The lab runs the downloaded programs as root, so it must not accept an archive that Debian has not signed.
func TestUnsignedMirrorIsRejected(t *testing.T) {
	mirror := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/dists/bookworm/Release" {
			http.NotFound(w, r)
			return
		}
		w.Write([]byte("Codename: bookworm\nComponents: main\n"))
	}))
	defer mirror.Close()
	b := ubuntuBuilder(t, "", mirror.URL)

	err := b.run(t.Context(), "apt-get", "-o", "Acquire::http::Proxy::127.0.0.1=DIRECT", "update")
	if err == nil || !strings.Contains(err.Error(), "is not signed") {
		t.Errorf("apt-get update: got %v, want an error about the missing signature", err)
	}
}

// Tests are skipped for download.ErrUnavailable, so a mistake of the lab must not yield it.
func TestOnlyMirrorFailureIsUnavailable(t *testing.T) {
	const noServer = 0
	for _, tt := range []struct {
		name            string
		status          int // of every response
		command         string
		wantUnavailable bool
	}{
		{"unreachable mirror", noServer, "update", true},
		{"failing mirror", http.StatusServiceUnavailable, "update", true},
		{"access denied", http.StatusForbidden, "update", true},
		{"unknown suite", http.StatusNotFound, "update", false},
		{"unknown package", noServer, "--download-only install no-such-package", false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			mirror := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				w.WriteHeader(tt.status)
			}))
			defer mirror.Close()
			b := ubuntuBuilder(t, "", mirror.URL)
			if tt.status == noServer {
				mirror.Close()
			}

			args := []string{"-o", "Acquire::http::Proxy::127.0.0.1=DIRECT", "-o", "APT::Update::Error-Mode=any"}
			args = append(args, strings.Fields(tt.command)...)
			err := b.run(t.Context(), "apt-get", args...)

			if err == nil || errors.Is(err, download.ErrUnavailable) != tt.wantUnavailable {
				t.Errorf("apt-get %s: got %v, want an error with unavailable = %v", tt.command, err, tt.wantUnavailable)
			}
		})
	}
}
