// Package commands implements mxshieldctl, with one file per group of commands. A function such as listCommands returns
// the commands of a group. Commands send requests through an agentClient, which falls back to the state file and the
// pinned BPF maps if the agent is unreachable. They print tables or JSON to a terminal. The scripts in testdata/script
// exercise every command, and a test reports the commands that they miss.
//
// The exit codes are:
//
//	0  success
//	1  failure
//	2  invalid command line
//	3  the agent is unreachable
//	4  rejected by a safety rule: an address that is never blocked, an allowlist entry in the config file,
//	   or a key that other users could read or that only root may change
//	5  the sender is blocked (only for `why --exit-code`)
//
// # Files
//
//	main.go          the entry point
//	app.go           global flags and the list of commands
//	usage.go         usage errors and suggestions for unknown commands
//	cmd_*            one command, or one group of commands
//	output_*         tables, times, escaping, the terminal and the pager
//	agent_client.go  the agentClient and its offline fallback
//	helpdesk.go      the socket selection and the ticket flag for helpdesk users
//	pagination.go    fetching long lists in pages
//	bulk_changes.go  changes to many prefixes at once
//	address_args.go  IP addresses and host names as arguments
package commands
