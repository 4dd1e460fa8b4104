package commands

import (
	"flag"
	"testing"
	"time"

	"github.com/urfave/cli/v2"
)

// TestFeedNameIsUniqueForStandardInput checks that a list from standard input gets a new feed name, whereas a file
// always maps to the same name.
func TestFeedNameIsUniqueForStandardInput(t *testing.T) {
	name := func(file, given string) string {
		f := flag.NewFlagSet("block", flag.ContinueOnError)
		f.String("file", file, "")
		f.String("name", given, "")
		return feedName(cli.NewContext(nil, f, nil))
	}
	if got := name("/tmp/My DROP list.txt", ""); got != "my-drop-list" {
		t.Error(got)
	}
	if got := name("-", "drop"); got != "drop" {
		t.Error(got)
	}
	first := name("-", "")
	time.Sleep(2 * time.Millisecond) // Generated names have millisecond resolution.
	if second := name("-", ""); second == first {
		t.Errorf("got the name %s twice", first)
	}
}
