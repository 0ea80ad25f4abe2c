package io.github.kvstore.client;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.util.List;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import tools.jackson.databind.json.JsonMapper;

/** Runs a test with the default codec, and with an application's mapper of each Jackson version. */
@Retention(RetentionPolicy.RUNTIME)
@ParameterizedTest
@MethodSource("io.github.kvstore.client.EachCodec$Codecs#all")
@interface EachCodec {
  final class Codecs {
    private Codecs() {}

    static List<Json> all() {
      return List.of(
          new Json(new Jackson2Codec()),
          new Json(new Jackson2Codec(new ObjectMapper())),
          new Json(new Jackson3Codec(new JsonMapper())));
    }
  }
}
