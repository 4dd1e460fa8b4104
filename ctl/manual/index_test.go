package manual

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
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
	for _, group := range Index() {
		for _, entry := range group.Entries {
			indexed = append(indexed, entry.Topic)
		}
	}
	for _, p := range loadPages(t) {
		topics = append(topics, p.Topic)
	}

	slices.Sort(indexed)
	slices.Sort(topics)
	if diff := cmp.Diff(topics, indexed); diff != "" {
		t.Errorf("topics of Index() differ from the pages (-want +got):\n%s", diff)
	}
}

func TestLookupAcceptsReleasedTopicNames(t *testing.T) {
	const released = `abuse accounts allowlist answers api architecture benchmarks blocked-senders cli cluster commands
		comparison complaints conditions config containers datapath developing development dns dnsbl
		fail2ban feeds figures flood flood-rules formats glossary install integrations interfaces
		limitations limits links lists log-formats log-rules logs messages metrics monitoring
		notifications platforms postfix privacy probation probation-rules quickstart replication reports
		reputation rules score scoring security selinux status testing troubleshooting unblock upgrade
		verify warnings watch web`
	pages := loadPages(t)

	for _, name := range append(strings.Fields(released), "Blocked senders", "DNSBL.md") {
		if _, ok := Lookup(pages, name); !ok {
			t.Errorf("Lookup(%q) found no page, want one", name)
		}
	}
}

// TestSourcesReferToCurrentTopics checks the topics that messages, units and scripts tell the user to read.
func TestSourcesReferToCurrentTopics(t *testing.T) {
	pages := loadPages(t)
	referenceRE := regexp.MustCompile("`mxshieldctl manual ([a-z][a-z0-9-]*)`")
	checkFile := func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() || strings.Contains(path, "testdata") {
			return err
		}
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}

		for _, m := range referenceRE.FindAllSubmatch(text, -1) {
			topic := string(m[1])
			if p, _ := Lookup(pages, topic); p.Topic != topic {
				t.Errorf("%s: %s is not a current topic", path, topic)
			}
		}
		return nil
	}

	for _, dir := range []string{"agent", "bpf", "ctl", "gossip", "scripts"} {
		err := filepath.WalkDir(filepath.Join(repoRoot, dir), checkFile)
		if err != nil {
			t.Fatal(err)
		}
	}
}
