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
	// name returns the feed name for the values of the flags --file and --name.
	name := func(file, given string) string {
		f := flag.NewFlagSet("block", flag.ContinueOnError)
		f.String("file", file, "")
		f.String("name", given, "")
		return feedName(cli.NewContext(nil, f, nil))
	}

	if got, want := name("/tmp/My DROP list.txt", ""), "my-drop-list"; got != want {
		t.Errorf("feed name for a file = %q, want %q", got, want)
	}
	if got, want := name("-", "drop"), "drop"; got != want {
		t.Errorf("feed name with --name = %q, want %q", got, want)
	}

	first := name("-", "")
	time.Sleep(2 * time.Millisecond) // Generated names have millisecond resolution.
	if second := name("-", ""); second == first {
		t.Errorf("two lists from standard input are both named %s, want different names", first)
	}
}
