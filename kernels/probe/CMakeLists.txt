terrace_library(probe SOURCES matrix_product.cc)
if(TERRACE_NVCC)
  terrace_kernel_image(terrace_probe matrix_product.cu TERRACE_HAS_PRODUCT_KERNEL)
endif()
