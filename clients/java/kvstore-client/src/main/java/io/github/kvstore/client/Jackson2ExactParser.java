package io.github.kvstore.client;

import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.core.JsonToken;
import com.fasterxml.jackson.core.util.JsonParserDelegate;
import java.io.IOException;

/** Makes Jackson 2 choose {@code BigDecimal} for an untyped number that a double would change. */
final class Jackson2ExactParser extends JsonParserDelegate {
  Jackson2ExactParser(JsonParser input) {
    super(input);
  }

  private boolean needsDecimal() throws IOException {
    return hasToken(JsonToken.VALUE_NUMBER_FLOAT) && !ExactNumbers.fitsDouble(getText());
  }

  @Override
  public NumberTypeFP getNumberTypeFP() throws IOException {
    return needsDecimal() ? NumberTypeFP.BIG_DECIMAL : super.getNumberTypeFP();
  }

  @Override
  public Number getNumberValue() throws IOException {
    return needsDecimal() ? getDecimalValue() : super.getNumberValue();
  }

  /** Jackson calls this when it buffers tokens, for example until it finds a type id. */
  @Override
  public Object getNumberValueDeferred() throws IOException {
    return needsDecimal() ? getDecimalValue() : super.getNumberValueDeferred();
  }

  @Override
  public double getDoubleValue() throws IOException {
    return ExactNumbers.finite(super.getDoubleValue());
  }

  @Override
  public float getFloatValue() throws IOException {
    return (float) ExactNumbers.finite(super.getFloatValue());
  }

  @Override
  public byte getByteValue() throws IOException {
    return ExactNumbers.signedByte(getIntValue());
  }

  /** The inherited method would bypass the parser's fast path. */
  @Override
  public String nextFieldName() throws IOException {
    return delegate.nextFieldName();
  }
}
