package accounts

import (
	"slices"
	"strings"
)

// validQueueIDs returns the elements of list that are well-formed MTA queue IDs. Other strings are dropped because
// operators pass the IDs to commands such as xargs.
func validQueueIDs(list []string) []string {
	return slices.DeleteFunc(slices.Clone(list), func(id string) bool {
		return id == "" || id[0] == '-' || len(id) > 64 || strings.ContainsFunc(id, func(r rune) bool {
			return (r < '0' || r > '9') && (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && r != '-' && r != '.'
		})
	})
}
