package accounts

import (
	"slices"
	"strings"
)

// messageIDs returns those of a list that can be a mail server's ids of messages. People pass them to commands such as xargs.
func messageIDs(list []string) []string {
	return slices.DeleteFunc(slices.Clone(list), func(id string) bool {
		return id == "" || id[0] == '-' || len(id) > 64 || strings.ContainsFunc(id, func(r rune) bool {
			return (r < '0' || r > '9') && (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && r != '-' && r != '.'
		})
	})
}
