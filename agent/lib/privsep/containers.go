package privsep

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"os"

	"golang.org/x/sys/unix"
)

// This file passes open files from the root helper (see hook.go) to the agent. A file descriptor can only be sent with
// some data (see SCM_RIGHTS in unix(7)), so the files are attached to a space that precedes the JSON response.

const maxPassedFiles = 253 // SCM_MAX_FD

// InspectContainers makes the root helper search for mail servers in containers; see package containers. It decodes the
// helper's report into the argument, and returns the files that the helper has opened.
func InspectContainers(ctx context.Context, report any) ([]*os.File, error) {
	call := HookCall{InspectContainers: true}
	response, files, err := call.roundTrip(ctx)
	if err != nil {
		return files, err
	}
	return files, json.Unmarshal(response.Report, report)
}

// sendFiles passes files over conn, which must be a Unix socket, and closes them.
func sendFiles(conn io.Writer, files []*os.File) error {
	var fds []int
	for _, f := range files {
		defer f.Close()
		fds = append(fds, int(f.Fd()))
	}
	if len(fds) == 0 {
		return nil
	}

	socket, ok := conn.(*os.File)
	if !ok {
		return errors.New("cannot pass files: the connection is not a socket")
	}
	err := unix.Sendmsg(int(socket.Fd()), []byte(" "), unix.UnixRights(fds...), nil, 0)
	return os.NewSyscallError("sendmsg", err)
}

// receiveResponse reads the helper's response and the files that are attached to its first byte.
func receiveResponse(conn *net.UnixConn) (response hookResponse, files []*os.File, err error) {
	first := make([]byte, 1)
	control := make([]byte, unix.CmsgSpace(4*maxPassedFiles)) // a descriptor takes four bytes
	n, controlLen, _, _, err := conn.ReadMsgUnix(first, control)
	if err != nil {
		return response, nil, err
	}

	messages, err := unix.ParseSocketControlMessage(control[:controlLen])
	if err != nil {
		return response, nil, err
	}
	for i := range messages {
		fds, _ := unix.ParseUnixRights(&messages[i]) // fails for other kinds of message
		for _, fd := range fds {
			files = append(files, os.NewFile(uintptr(fd), "passed file"))
		}
	}

	body := io.MultiReader(bytes.NewReader(first[:n]), io.LimitReader(conn, maxResponseSize))
	err = json.NewDecoder(body).Decode(&response)
	return response, files, err
}
