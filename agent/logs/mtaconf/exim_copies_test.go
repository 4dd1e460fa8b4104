package mtaconf

import (
	"slices"
	"testing"
)

func TestEximCopiesComeFromUnseenRouters(t *testing.T) {
	opts := hostWithFiles(t, map[string]string{"/etc/exim.conf": `ARCHIVE = archive@example.org
begin routers
to_file:
  driver = accept
  transport = archive_file
  unseen
to_address:
  driver = redirect
  data = ARCHIVE
  unseen = true
secretary:
  driver = redirect
  local_parts = boss
  data = anna@example.org
  unseen
mailbox:
  driver = accept
  unseen = ${if exists{/etc/forwards}}
account:
  driver = accept
  check_local_user
  unseen
begin transports
other:
  unseen
`})

	copies := ServerSettings(t.Context(), opts).EximCopies
	slices.Sort(copies.Routers)
	if want := []string{"to_address", "to_file"}; !slices.Equal(copies.Routers, want) {
		t.Errorf("got the routers %q, want %q", copies.Routers, want)
	}
	if want := []string{"archive@example.org"}; !slices.Equal(copies.Addresses, want) {
		t.Errorf("got the addresses %q, want %q", copies.Addresses, want)
	}
}
