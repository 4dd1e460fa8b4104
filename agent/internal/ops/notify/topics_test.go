package notify

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// Each key in warningTopics must match a warning that the agent raises. Otherwise, renaming a warning would silently
// disable its notification.
func TestTopicKeysMatchExistingWarnings(t *testing.T) {
	given := map[string]bool{}
	word := regexp.MustCompile(`(?:Warn|WarnAll|Set)\("(\w+)|[wW]arnings\["(\w+)|Sprintf\("(\w+) %`)
	err := filepath.WalkDir("../..", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		text, err := os.ReadFile(path)
		for _, m := range word.FindAllStringSubmatch(string(text), -1) {
			given[m[1]+m[2]+m[3]] = true
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, x := range warningTopics {
		if first, _, _ := strings.Cut(x.key, " "); !given[first] {
			t.Errorf("no warning begins with %q", x.key)
		}
	}
}
