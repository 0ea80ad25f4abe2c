package io.github.kvstore.client;

import tools.jackson.core.JsonParser;
import tools.jackson.core.JsonToken;
import tools.jackson.core.util.JsonParserDelegate;

/** Makes Jackson 3 choose {@code BigDecimal} for an untyped number that a double would change. */
final class Jackson3ExactParser extends JsonParserDelegate {
  Jackson3ExactParser(JsonParser input) {
    super(input);
  }

  private boolean needsDecimal() {
    return hasToken(JsonToken.VALUE_NUMBER_FLOAT) && !ExactNumbers.fitsDouble(getString());
  }

  @Override
  public NumberTypeFP getNumberTypeFP() {
    return needsDecimal() ? NumberTypeFP.BIG_DECIMAL : super.getNumberTypeFP();
  }

  @Override
  public Number getNumberValue() {
    return needsDecimal() ? getDecimalValue() : super.getNumberValue();
  }

  /** Jackson calls this when it buffers tokens, for example until it finds a type id. */
  @Override
  public Object getNumberValueDeferred() {
    return needsDecimal() ? getDecimalValue() : super.getNumberValueDeferred();
  }

  @Override
  public double getDoubleValue() {
    return ExactNumbers.finite(super.getDoubleValue());
  }

  @Override
  public float getFloatValue() {
    return (float) ExactNumbers.finite(super.getFloatValue());
  }

  @Override
  public byte getByteValue() {
    return ExactNumbers.signedByte(getIntValue());
  }
}
