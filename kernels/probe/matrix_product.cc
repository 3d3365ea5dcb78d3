#include "kernels/probe/matrix_product.h"

#ifdef TERRACE_HAS_PRODUCT_KERNEL
#include <matrix_product_image.h>
#endif

namespace terrace {

const char* matrix_product_image() {
#ifdef TERRACE_HAS_PRODUCT_KERNEL
  return terrace_matrix_product_image;
#else
  return nullptr;
#endif
}
}  // namespace terrace
