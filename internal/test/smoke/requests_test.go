//go:build smoke

package smoke

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"
)

// rpc returns the first reply of a method as JSON, in the same form for both transports.
func (s *scenario) rpc(ctx context.Context, name, request string) (string, error) {
	if !strings.Contains(name, ".") {
		name = "quern.v1." + name
	}
	found, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(strings.ReplaceAll(name, "/", ".")))
	if err != nil {
		return "", err
	}
	method := found.(protoreflect.MethodDescriptor)
	in, reply := dynamicpb.NewMessage(method.Input()), dynamicpb.NewMessage(method.Output())
	if err := protojson.Unmarshal([]byte(request), in); err != nil {
		return "", err
	}
	if s.env["transport"] == "http" {
		err = s.callHTTP(ctx, "/"+name, request, reply)
	} else {
		err = s.callGRPC(ctx, "/"+name, method, in, reply)
	}
	if err != nil {
		return "", err
	}
	s.surface.use(rpcName(method, s.env["transport"]))
	var compact bytes.Buffer // protojson varies its white space
	err = json.Compact(&compact, []byte(protojson.Format(reply)))
	return compact.String(), err
}

func (s *scenario) callGRPC(ctx context.Context, path string, method protoreflect.MethodDescriptor, in, reply proto.Message) error {
	conn, err := grpc.NewClient(s.env["QUERN_ADDR"], grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	defer conn.Close()
	stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: method.IsStreamingServer(), ClientStreams: method.IsStreamingClient()}, path)
	if err != nil {
		return err
	}
	if err := stream.SendMsg(in); err != nil {
		return err
	}
	return stream.RecvMsg(reply)
}

func (s *scenario) callHTTP(ctx context.Context, path, request string, reply proto.Message) error {
	response, err := s.send(ctx, http.MethodPost, path, request, nil)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	var first json.RawMessage
	if err := json.NewDecoder(response.Body).Decode(&first); err != nil {
		return fmt.Errorf("%s: %w", response.Status, err)
	}
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", response.Status, first)
	}
	return protojson.Unmarshal(first, reply)
}

// send makes one request on a connection of its own, and follows no redirect.
func (s *scenario) send(ctx context.Context, method, url, body string, headers []string) (*http.Response, error) {
	if strings.HasPrefix(url, "/") {
		url = s.env["http"] + url
	}
	r, err := http.NewRequestWithContext(ctx, method, "http://"+url, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	if body != "" {
		r.Header.Set("Content-Type", "application/json")
	}
	for _, header := range headers {
		name, value, _ := strings.Cut(header, ": ")
		r.Header.Set(name, value)
	}
	return (&http.Transport{DisableKeepAlives: true}).RoundTrip(r)
}

func (s *scenario) request(ctx context.Context, method, url, body string, headers []string) (string, error) {
	response, err := s.send(ctx, method, url, body, headers)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	if response.StatusCode < http.StatusBadRequest && strings.HasPrefix(url, "/") {
		_, pattern := s.surface.routes.Handler(response.Request)
		s.surface.use(routeName(pattern))
	}
	if !strings.HasPrefix(response.Header.Get("Content-Type"), "text/event-stream") {
		text, err := io.ReadAll(response.Body)
		return fmt.Sprintf("%d %s", response.StatusCode, text), err
	}
	for events := bufio.NewReader(response.Body); ; {
		line, err := events.ReadString('\n')
		if err != nil || strings.HasPrefix(line, "data:") {
			return fmt.Sprintf("%d %s", response.StatusCode, line), err
		}
	}
}
