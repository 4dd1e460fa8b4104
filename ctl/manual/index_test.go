package manual

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func loadPages(t *testing.T) []Page {
	t.Helper()
	pages, err := Pages()
	if err != nil {
		t.Fatal(err)
	}
	return pages
}

func TestIndexListsEveryPageOnce(t *testing.T) {
	var indexed, topics []string
	for _, g := range Index() {
		for _, e := range g.Entries {
			indexed = append(indexed, e.Topic)
		}
	}
	for _, p := range loadPages(t) {
		topics = append(topics, p.Topic)
	}
	slices.Sort(indexed)
	slices.Sort(topics)
	if !slices.Equal(indexed, topics) {
		t.Errorf("the index lists\n%q\nbut the pages are\n%q", indexed, topics)
	}
}

func TestLookupAcceptsReleasedTopicNames(t *testing.T) {
	pages := loadPages(t)
	const released = "abuse accounts answers cluster commands complaints config containers developing dns fail2ban figures " +
		"flood formats install limits links lists logs messages reports score status unblock watch web"
	for _, name := range append(strings.Fields(released), "Blocked senders", "DNSBL.md") {
		if _, ok := Lookup(pages, name); !ok {
			t.Errorf("no page for %q", name)
		}
	}
}

// TestSourcesReferToCurrentTopics checks the topics that messages, units and scripts tell the user to read.
func TestSourcesReferToCurrentTopics(t *testing.T) {
	pages := loadPages(t)
	reference := regexp.MustCompile("`mxshieldctl manual ([a-z][a-z0-9-]*)`")
	for _, dir := range []string{"agent", "bpf", "ctl", "gossip", "scripts"} {
		err := filepath.WalkDir(filepath.Join("../..", dir), func(path string, d fs.DirEntry, err error) error {
			if err != nil || !d.Type().IsRegular() || strings.Contains(path, "testdata") {
				return err
			}
			text, err := os.ReadFile(path)
			for _, m := range reference.FindAllSubmatch(text, -1) {
				if p, _ := Lookup(pages, string(m[1])); p.Topic != string(m[1]) {
					t.Errorf("%s: %s is not a current topic", path, m[1])
				}
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}
