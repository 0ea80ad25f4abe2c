package kvstore

import (
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
)

// wireCodec is grpc's protobuf codec with a finer buffer pool. The default pool has no size between 32 KiB and 1 MiB and
// clears every buffer that it hands out, so a message of 40 KB would cost the clearing of 1 MiB.
type wireCodec struct{}

// The sizes are powers of two. The only error is an exponent that is too large.
var wireBuffers, _ = mem.NewBinaryTieredBufferPool(8, 12, 14, 15, 16, 17, 18, 19, 20)

// Name is empty, which keeps the content type application/grpc.
func (wireCodec) Name() string { return "" }

func (wireCodec) Marshal(value any) (mem.BufferSlice, error) {
	message := value.(proto.Message)
	size := proto.Size(message)
	options := proto.MarshalOptions{UseCachedSize: true}
	if mem.IsBelowBufferPoolingThreshold(size) {
		encoded, err := options.Marshal(message)
		return mem.BufferSlice{mem.SliceBuffer(encoded)}, err
	}

	buffer := wireBuffers.Get(size)
	if _, err := options.MarshalAppend((*buffer)[:0], message); err != nil {
		wireBuffers.Put(buffer)
		return nil, err
	}
	return mem.BufferSlice{mem.NewBuffer(buffer, wireBuffers)}, nil
}

func (wireCodec) Unmarshal(data mem.BufferSlice, value any) error {
	buffer := data.MaterializeToBuffer(wireBuffers)
	defer buffer.Free()
	return proto.Unmarshal(buffer.ReadOnlyData(), value.(proto.Message))
}
