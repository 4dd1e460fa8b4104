package feeds

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestFileMayHaveNoEntries(t *testing.T) {
	path := filepath.Join(t.TempDir(), "own.txt")
	for text, isValid := range map[string]bool{
		"# our own list\n": true, "192.0.2.7 OK\n": true, "[]": true, "[{'postfix': []}]": true,
		`{"decisions":[{"value":"192.0.2.7","duration":"-1s","type":"ban"}]}`: true,
		"": false, " \n": false, `{"error":"too many requests"}`: false, "Not Found": false,
		`[{"error":"too many requests"}]`: false, `["error"]`: false, "[ ]\n": true, `["10.0.0.1"]`: true,
		"\ufeff": false, "\xff\xfe\r\x00\n\x00": false, "\ufeff" + `{"error":"x"}`: false, "\ufeff# none": true,
		"[section]\n": false,
	} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := readFile(path); (err == nil) != isValid {
			t.Errorf("readFile(%q) returns the error %v, want valid = %t", text, err, isValid)
		}
	}
}

func TestEmptiedLongFileIsAppliedAfterApproval(t *testing.T) {
	f := newFeedFixture(t)
	path := filepath.Join(t.TempDir(), "bad.txt")
	f.start(Feed{Name: "bad", File: path})

	now := testStart
	update := func(text string) {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chtimes(path, now, now); err != nil {
			t.Fatal(err)
		}
		now = now.Add(time.Hour)
		f.refreshIfDue(now)
	}

	update(addressList(300))
	update("# no entries\n")
	f.wantList(300, "waits: it has 0 prefixes, and the previous list had 300")

	f.accept(now)
	f.wantList(0, "")
}

func TestDownloadCanEmptyOnlyAnExistingList(t *testing.T) {
	const emptied = "# no entries\n"
	f := newFeedFixture(t)

	now := testStart
	update := func(text string) {
		f.handler = respondText(text)
		f.refreshIfDue(now)
		now = now.Add(justAfterNextDue)
	}

	update(emptied)
	f.wantState("empty")
	if err := f.check(f.feed); err == nil {
		t.Error("Check accepts a new feed without entries")
	}

	update(addressList(3))
	update(" \n")
	f.wantList(3, "empty")

	update(emptied)
	f.wantList(0, "")
	f.start(f.feed)
	update(emptied)
	f.wantList(0, "")

	update(addressList(2))
	f.wantList(2, "")
}
