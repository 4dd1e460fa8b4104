package oldlogs

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// writeTree creates files in a new directory, and returns that. In the text of a file, ROOT stands for the directory. A
// text that begins with "->" makes a symbolic link. The file logrotate.conf becomes logrotate's config.
func writeTree(t *testing.T, files map[string]string) (root string) {
	t.Helper()
	root = t.TempDir()
	modTime := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	for name, text := range files {
		path := filepath.Join(root, name)
		text = strings.ReplaceAll(text, "ROOT", root)
		must(t, os.MkdirAll(filepath.Dir(path), 0o755))
		if target, ok := strings.CutPrefix(text, "->"); ok {
			must(t, os.Symlink(target, path))
			continue
		}
		must(t, os.WriteFile(path, []byte(text), 0o644))
		must(t, os.Chtimes(path, modTime, modTime))
	}

	useConfig := func(path string) {
		logrotateConfigPath = path
		logrotateCache.readAt = time.Time{}
	}
	previous := logrotateConfigPath
	t.Cleanup(func() { useConfig(previous) })
	useConfig(filepath.Join(root, "logrotate.conf"))
	return root
}

// wantRotated checks the rotated files of log/mail.log in root.
func wantRotated(t *testing.T, root string, want []string) {
	t.Helper()
	paths, err := Rotated([]string{filepath.Join(root, "log/mail.log")}, time.Time{})
	must(t, err)

	var got []string
	for _, path := range paths {
		got = append(got, strings.TrimPrefix(path, root+"/"))
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("Rotated mismatch (-want +got):\n%s", diff)
	}
}

func TestRotatedFindsOldDirInLogrotateConfig(t *testing.T) {
	archive := []string{"archive/mail.log.1.gz"}
	old := []string{"log/old/mail.log-20260301"}

	for name, tt := range map[string]struct {
		config, included string
		want             []string
	}{
		"absolute":         {config: "ROOT/log/mail.log {\n\tolddir ROOT/archive/\n}\n", want: archive},
		"relative":         {config: "ROOT/log/mail.log {\n\tolddir = old\n}\n", want: old},
		"quotes and globs": {config: "/a\n/b \"ROOT/log/*.log\"\n{\n\tolddir '../archive'\n}\n", want: archive},
		"global": {
			config:   "olddir old\ninclude ROOT/conf.d\n",
			included: "ROOT/log/mail.log{\n}\n",
			want:     old,
		},
		"global, but later": {config: "include ROOT/conf.d\nolddir old\n", included: "ROOT/log/mail.log {\n}\n"},
		"noolddir":          {config: "olddir old\nROOT/log/mail.log {\n\tnoolddir\n}\n"},
		"another log":       {config: "ROOT/log/web.log {\n\tolddir old\n}\nROOT/log/mail.log {\n}\n"},
		"comment":           {config: "ROOT/log/mail.log {\n\t# olddir old\n}\n"},
		"script": {
			config: "ROOT/log/mail.log {\n\tpostrotate\n\t\t/bin/kill ${PID}\n\tendscript\n\tolddir old\n}\n",
			want:   old,
		},
		"include loop": {
			config:   "include ROOT/conf.d\n",
			included: "include ROOT/logrotate.conf\nROOT/log/mail.log {\n\tolddir old\n}\n",
			want:     old,
		},
	} {
		t.Run(name, func(t *testing.T) {
			root := writeTree(t, map[string]string{
				"logrotate.conf": tt.config,
				"conf.d/mail":    tt.included,
				"log/mail.log":   "x",
				archive[0]:       "x",
				old[0]:           "x",
			})
			wantRotated(t, root, tt.want)
		})
	}
}

func TestRotatedFindsNamingInLogrotateConfig(t *testing.T) {
	for directives, want := range map[string][]string{
		"":                                   {"log/mail.log.3"},
		"addextension .old":                  {"log/mail.log-20260301.old", "log/mail.log.12.old.gz", "log/mail.log.3"},
		"addextension .log":                  {"log/mail.log.3"},
		"dateformat -%Y%m%d.log":             {"log/mail.log-20260301.log.gz", "log/mail.log.3"},
		"dateformat .%Y-W%V\nolddir old":     {"log/mail.log.3", "log/old/mail.log.2026-W09"},
		"dateformat -old-%s\nextension .log": {"log/mail-old-1772323200.log", "log/mail.log.3"},
	} {
		for scope, config := range map[string]string{
			"rule":   "ROOT/log/mail.log {\n" + directives + "\n}\n",
			"global": directives + "\nROOT/log/mail.log {\n}\n",
		} {
			t.Run(scope+" "+directives, func(t *testing.T) {
				files := map[string]string{"logrotate.conf": config}
				for _, name := range []string{
					"mail.log", "mail.log.3", "mail.log.12.old.gz", "mail.log-20260301.old", "mail.log.1.bak",
					"mail.log-20260301.log.gz", "old/mail.log.2026-W09", "mail-old-1772323200.log", "mail-old-2.log",
				} {
					files["log/"+name] = "x"
				}
				wantRotated(t, writeTree(t, files), want)
			})
		}
	}
}

func TestIsNumberedLog(t *testing.T) {
	for _, tt := range []struct {
		name, directives string
		want             bool
	}{
		{"mail-587.log", "", true},
		{"mail_2.log", "", true},
		{"mail-587.log", "extension .log", true},
		{"mail-31.log", "extension .log\ndateformat -%d", false},
		{"mail.1.log", "", false},
		{"mail-260131.log", "", false},
		{"mail.log-31", "", false},
	} {
		root := writeTree(t, map[string]string{"logrotate.conf": "ROOT/log/mail.log {\n" + tt.directives + "\n}\n"})
		if got := IsNumberedLog(tt.name, filepath.Join(root, "log/mail.log")); got != tt.want {
			t.Errorf("with %q, IsNumberedLog(%q) = %t, want %t", tt.directives, tt.name, got, tt.want)
		}
	}
}

// Without a rule of logrotate, the files in a subdirectory may be those of another host.
func TestRotatedIgnoresSubdirectoryWithoutLogrotateConfig(t *testing.T) {
	root := writeTree(t, map[string]string{"log/mail.log": "x", "log/mx2/mail.log.1": "x"})
	wantRotated(t, root, nil)
}

func TestRotatedListsEachTextOnce(t *testing.T) {
	for name, files := range map[string]map[string]string{
		"being compressed":    {"log/mail.log.1": "x", "log/mail.log.1.gz": "x"},
		"link to a directory": {"log": "->real", "real/mail.log": "x", "real/mail.log.1": "x"},
		"link to a dated log": {
			"log/mail.log":          "->mail.log-20260301",
			"log/mail.log-20260301": "x",
			"log/mail.log.1":        "x",
		},
	} {
		t.Run(name, func(t *testing.T) { wantRotated(t, writeTree(t, files), []string{"log/mail.log.1"}) })
	}
}
