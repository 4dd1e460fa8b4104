// Package commands is the program mxshieldctl, with a file for each family of commands. A function such as listCommands makes the commands
// of a family. They ask the agent through an agentClient, which answers from what a dead agent has left where it can, and print to a
// terminal, as a table or as JSON. testdata/script shows each command, and a test names those that it does not show.
//
// Exit codes: 0 done; 1 failed; 2 error in the command line; 3 no agent answers; 4 refused by a safety rule (an address that is never
// blocked, an allow in the config file, a key that others could read or that only root may change); 5 blocked, for `why --exit-code`.
//
// # Files
//
//	main.go     the entry point; app.go: global flags and the list of commands; usage.go: usage errors
//	cmd_*       one command, or one group of commands
//	output_*    tables, times, escaping, the terminal and the pager
//	offline.go  the agentClient, and its fallback when no agent runs
//	ticket.go   the choice of the socket for helpdesk users
//	paging.go   fetching long lists in pages
//	orders.go   changes to many prefixes at once
//	names.go    host names as arguments
package commands
