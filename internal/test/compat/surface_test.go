//go:build system && released

package compat

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

// brokenCommands returns the commands, flags and variables of the last release that are missing.
func brokenCommands(t *testing.T) []breakage {
	t.Helper()
	return missing(t, "command", "commands.txt", commandLine(t, present(t), root))
}

// brokenRoutes returns the routes on which a node does not respond as the last release did.
func brokenRoutes(t *testing.T) []breakage {
	t.Helper()
	return missing(t, "route", "routes.txt", lastRelease(t).routes(t, present(t)))
}

// missing returns the lines of a recorded file that are not among the given lines.
func missing(t *testing.T, class, file string, got []string) (all []breakage) {
	t.Helper()
	for line := range strings.SplitSeq(strings.TrimSpace(string(last.read(t, file))), "\n") {
		if !slices.Contains(got, line) {
			all = append(all, breakage{class + " " + line, "The current binary lacks this line of " + last.path(file)})
		}
	}
	return all
}

var (
	// This pattern matches the line breaks inside the description of a flag or a command.
	continued    = regexp.MustCompile(`\n {8,}`)
	commandLines = regexp.MustCompile(`(?m)^Commands:\n(  .*\n)+`)
	commandName  = regexp.MustCompile(`(?m)^  ([a-z-]+(?: [a-z-]+)*)`)
	flagLine     = regexp.MustCompile(`(?m)^ +(?:(-\w), )?(--[a-z-]+)(=?)(.*)`)
	flagVariable = regexp.MustCompile(`\$QUERN_\w+`)
	variable     = regexp.MustCompile(`\b(?:QUERN_|CONSUL_|PG)[A-Z_]+\b`)
)

// commandLine returns a line for each command, flag and environment variable of a program. The
// commands and flags come from the program's help. Variables without a flag come from the manual
// in the program's source tree.
func commandLine(t *testing.T, program, tree string) (lines []string) {
	t.Helper()
	manual, err := os.ReadFile(filepath.Join(tree, "docs", "reference", "configuration.md"))
	must(t, err)
	lines = variable.FindAllString(string(manual), -1)
	for commands := []string{""}; len(commands) > 0; commands = commands[1:] {
		help := continued.ReplaceAllString(run(t, program, append(strings.Fields(commands[0]), "--help")...), " ")
		for _, m := range commandName.FindAllStringSubmatch(commandLines.FindString(help), -1) {
			commands = append(commands, m[1])
		}
		command := strings.TrimSpace("quern " + commands[0])
		lines = append(lines, command)
		for _, m := range flagLine.FindAllStringSubmatch(help, -1) {
			short, name, takesValue, description := m[1], m[2], m[3], m[4]
			if commands[0] != "" && (name == "--help" || name == "--version") {
				continue // every subcommand inherits these two flags
			}
			lines = append(lines, command+" "+name+takesValue)
			for other := range strings.FieldsSeq(short + " " + flagVariable.FindString(description)) {
				lines = append(lines, command+" "+name+" "+other)
			}
		}
	}
	slices.Sort(lines)
	return slices.Compact(lines)
}

// routes starts a program as a node. The method then sends an empty request to each method of
// the release's protocol, and to the HTTP paths that are not methods. The result has one line with
// the status of each response.
func (r release) routes(t *testing.T, program string) (lines []string) {
	t.Helper()
	node := ready(t, start(t, program, t.TempDir(), "--shards", "2"))
	lines = append(lines, askHTTP(t, http.MethodPost, node.HTTP, "/Kind/Method?key=k"))
	for _, path := range []string{
		"/healthz", "/readyz", "/metrics", "/", "/console/", "/console/activity", "/openapi.json", "/Kind/feed?key=k", "/quern.js",
	} {
		lines = append(lines, askHTTP(t, http.MethodGet, node.HTTP, path))
	}
	procedures := r.procedures(t)
	for _, procedure := range procedures {
		lines = append(lines, askHTTP(t, http.MethodPost, node.HTTP, procedure))
	}
	procedures = append(procedures, "/grpc.health.v1.Health/Check", "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo")
	for listener, addr := range map[string]string{"--listen": node.GRPC, "--http": node.HTTP} {
		conn := connect(t, addr)
		for _, procedure := range procedures {
			if code := askGRPC(t, conn, procedure); code != "Unimplemented" {
				lines = append(lines, fmt.Sprintf("gRPC at %s %s: %s", listener, procedure, code))
			}
		}
	}
	// Omit the routes that do not exist, because a later version may add them.
	lines = slices.DeleteFunc(lines, func(line string) bool { return strings.HasSuffix(line, ": 404") || strings.HasSuffix(line, ": 415") })
	slices.Sort(lines)
	return lines
}

// procedures returns the paths of all methods in the release's protocol.
func (r release) procedures(t *testing.T) (all []string) {
	t.Helper()
	r.protocol(t).RangeFilesByPackage("quern.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			service := file.Services().Get(i)
			for j := range service.Methods().Len() {
				all = append(all, fmt.Sprintf("/%s/%s", service.FullName(), service.Methods().Get(j).Name()))
			}
		}
		return true
	})
	slices.Sort(all)
	return all
}

// start starts a program as a node. The node is killed when the test ends.
func start(t *testing.T, program, data string, args ...string) *nodeproc.Process {
	t.Helper()
	p, err := nodeproc.Serve(program, data, append(args, "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")...)
	must(t, err)
	t.Cleanup(p.Kill)
	return p
}

func ready(t *testing.T, p *nodeproc.Process) nodeproc.Node {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	node, err := p.Ready(ctx)
	must(t, err)
	return node
}

func askHTTP(t *testing.T, method, addr, path string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, "http://"+addr+path, strings.NewReader("{}"))
	must(t, err)
	req.Header.Set("Content-Type", "application/json")
	resp, err := http.DefaultTransport.RoundTrip(req) // unlike http.Client, RoundTrip does not follow redirects
	must(t, err)
	defer resp.Body.Close()
	return strings.TrimSpace(fmt.Sprintf("%s %s: %d %s", method, path, resp.StatusCode, resp.Header.Get("Quern-Reason")))
}

// askGRPC returns the status code of the first response, for both unary and streaming methods.
func askGRPC(t *testing.T, conn *grpc.ClientConn, procedure string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	s, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, procedure)
	must(t, err)
	_ = s.SendMsg(new(emptypb.Empty)) // RecvMsg returns the error if the stream has ended
	must(t, s.CloseSend())
	if err = s.RecvMsg(new(emptypb.Empty)); errors.Is(err, io.EOF) {
		err = nil
	}
	return status.Code(err).String()
}
