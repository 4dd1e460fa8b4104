package accounts

import (
	"slices"
	"strings"
)

const maxQueueIDLen = 64

// validQueueIDs returns the elements of list that are well-formed MTA queue IDs. Other strings are dropped because
// operators pass the IDs to commands such as xargs.
func validQueueIDs(list []string) []string {
	isInvalidChar := func(r rune) bool { return !isAlphanumeric(r) && r != '-' && r != '.' }

	return slices.DeleteFunc(slices.Clone(list), func(id string) bool {
		return id == "" || id[0] == '-' || len(id) > maxQueueIDLen || strings.ContainsFunc(id, isInvalidChar)
	})
}

// mergeQueueIDs appends to list the IDs that it does not contain yet.
func mergeQueueIDs(list, ids []string) []string {
	isListed := make(map[string]bool, len(list))
	for _, id := range list {
		isListed[id] = true
	}

	for _, id := range ids {
		if !isListed[id] {
			isListed[id] = true
			list = append(list, id)
		}
	}
	return list
}
