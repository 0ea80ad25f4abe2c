package differential

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"reflect"
	"strings"

	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

var gatewayJSON = protojson.MarshalOptions{UseProtoNames: true}

// gateway presents the JSON gateway as a gRPC connection, so that each test runs over both transports.
type gateway struct {
	address string
}

func (g gateway) Invoke(ctx context.Context, method string, request, response any, _ ...grpc.CallOption) error {
	body, err := gatewayJSON.Marshal(request.(proto.Message))
	if err != nil {
		return err
	}
	return g.call(ctx, pathOf(method), body, response.(proto.Message))
}

func (g gateway) NewStream(ctx context.Context, _ *grpc.StreamDesc, method string, _ ...grpc.CallOption) (grpc.ClientStream, error) {
	return &gatewayStream{ctx: ctx, gateway: g, path: pathOf(method)}, nil
}

func (g gateway) call(ctx context.Context, path string, body []byte, response proto.Message) error {
	reply, err := g.post(ctx, path, body)
	if err != nil {
		return err
	}
	defer reply.Body.Close()

	text, err := io.ReadAll(reply.Body)
	if err != nil {
		return err
	}
	if reply.StatusCode != http.StatusOK {
		return decodeError(reply.StatusCode, text)
	}
	return decodeExactly(text, response)
}

// post sends no Content-Type, like some of etcd's clients.
func (g gateway) post(ctx context.Context, path string, body []byte) (*http.Response, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+g.address+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	return http.DefaultClient.Do(request)
}

// pathOf returns the path in a method's HTTP annotation.
func pathOf(method string) string {
	name := protoreflect.FullName(strings.ReplaceAll(method[1:], "/", "."))
	descriptor, err := protoregistry.GlobalFiles.FindDescriptorByName(name)
	if err != nil {
		panic(err)
	}
	return proto.GetExtension(descriptor.Options(), annotations.E_Http).(*annotations.HttpRule).GetPost()
}

// decodeExactly rejects the variants that a protobuf parser accepts but a hand-written client would notice: other
// field names, unquoted 64-bit numbers, numeric enums and explicit defaults. Equal messages therefore had equal JSON.
func decodeExactly(text []byte, message proto.Message) error {
	if err := protojson.Unmarshal(text, message); err != nil {
		return fmt.Errorf("undecodable JSON (%w): %s", err, text)
	}
	canonical, err := gatewayJSON.Marshal(message)
	if err != nil {
		return err
	}

	var got, want any
	if json.Unmarshal(text, &got) != nil || json.Unmarshal(canonical, &want) != nil || !reflect.DeepEqual(got, want) {
		return fmt.Errorf("JSON in another form than etcd's: %s", text)
	}
	return nil
}

// decodeError returns a status whose message includes the HTTP status, so that both are compared.
func decodeError(httpStatus int, text []byte) error {
	var body struct {
		Code    codes.Code
		Message string
	}
	if err := json.Unmarshal(text, &body); err != nil || body.Code == codes.OK {
		return fmt.Errorf("HTTP %d without an error object: %s", httpStatus, text)
	}
	return status.Errorf(body.Code, "HTTP %d: %s", httpStatus, body.Message)
}

// A gatewayStream posts all its requests at the first RecvMsg, because etcd's HTTP/1 server is half-duplex.
type gatewayStream struct {
	grpc.ClientStream
	ctx      context.Context
	gateway  gateway
	path     string
	requests []byte
	reply    *http.Response
	lines    *bufio.Reader
}

func (s *gatewayStream) SendMsg(request any) error {
	if s.reply != nil {
		panic("a gateway stream cannot send after it has received")
	}
	text, err := gatewayJSON.Marshal(request.(proto.Message))
	s.requests = append(s.requests, text...)
	return err
}

func (s *gatewayStream) CloseSend() error { return nil }

func (s *gatewayStream) RecvMsg(response any) error {
	if s.reply == nil {
		reply, err := s.gateway.post(s.ctx, s.path, s.requests)
		if err != nil {
			return err
		}
		context.AfterFunc(s.ctx, func() { reply.Body.Close() })
		s.reply = reply
		s.lines = bufio.NewReader(reply.Body)
	}

	line, err := s.lines.ReadBytes('\n')
	if len(line) == 0 {
		return err
	}
	var envelope struct{ Result, Error json.RawMessage }
	if err := json.Unmarshal(line, &envelope); err != nil {
		return fmt.Errorf("undecodable JSON (%w): %s", err, line)
	}
	if envelope.Error != nil {
		return decodeError(s.reply.StatusCode, envelope.Error)
	}
	return decodeExactly(envelope.Result, response.(proto.Message))
}
