// Package privsep implements the operations that cross a privilege boundary:
//
//   - starting child processes without the agent's capabilities (child.go)
//   - running hooks as root (hook.go)
//   - receiving the sockets of containers (containers.go)
//   - reading key files (keyfile.go)
//   - file operations that root performs for the agent's user (file_ownership.go)
package privsep
